//go:build linux

package underlay

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// Two NATed workers that have a direct path keep working as a pair without any relay.
func TestNATedPairWithoutRelay(t *testing.T) {
	harness.Parallel(t)
	t.Run("the relay fails", func(t *testing.T) {
		harness.Parallel(t)
		env := harness.StartHosts(t, cluster.Config{Managers: 1, Spare: 4})
		env.MoveBehindNAT(lab.HomeNAT, env.Host(4), env.Host(2))
		env.MoveBehindNAT(lab.HomeNAT, env.Host(5), env.Host(3))
		checkPairSurvivesCut(env, env.Host(1))
	})
	t.Run("their Internet line fails", func(t *testing.T) {
		harness.Parallel(t)
		env := harness.StartHosts(t, cluster.Config{Managers: 1, Spare: 3})
		env.MoveBehindNAT(lab.HomeNAT, env.Host(4), env.Host(2), env.Host(3))
		checkPairSurvivesCut(env, env.Host(4))
	})
}

// checkPairSurvivesCut joins n2 and n3, which are behind NAT, and disconnects a host that they need
// to reach their only relay, n1.
func checkPairSurvivesCut(env harness.Env, cut *lab.Host) {
	t := env.T
	cloud, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.Must(env.Form(t.Context()))
	token := env.Heddle(cloud, "token", "create", "worker", "-q")
	env.Heddle(cloud, "network", "create", "sealed", "--encrypted")
	start := func(h *lab.Host, name string, flags ...string) {
		t.Helper()
		env.Heddle(h, append([]string{"attach", name, "--network", "sealed"}, flags...)...)
		env.ServeIn(h, name)
	}
	for _, h := range []*lab.Host{a, b} {
		env.Heddle(h, "join", cloud.Addr().String(), "--token", token)
		start(h, "old-"+h.Name())
	}
	waitForGossip(env, cloud, a, b)
	env.WaitForPath(a, b, "direct")
	env.WaitForPath(b, a, "direct")

	env.Must(env.Cut(cut))
	defer func() { env.Must(env.Lab.Join(cut)) }()
	// By the time that the relay counts as dead, so would a peer whose gossip depended on it.
	states := []string{"status", "--format", "{{range .Peers}}{{.Name}} {{.State}},{{end}}"}
	env.WaitForOutput(a, states, "n1 dead,")
	env.WaitForOutput(b, states, "n1 dead,")

	// A record with these labels does not fit in a packet, so it needs a stream.
	var large []string
	for _, key := range []string{"a", "b", "c", "d", "e"} {
		large = append(large, "--label", key+"="+strings.Repeat("x", 250))
	}
	for h, peer := range map[*lab.Host]*lab.Host{a: b, b: a} {
		if got := env.Heddle(h, states...); !strings.Contains(got, peer.Name()+" alive,") {
			t.Errorf("the peers of %s are %s", h.Name(), got)
		}
		start(h, "small-"+h.Name())
		start(h, "large-"+h.Name(), large...)
	}
	for h, peer := range map[*lab.Host]*lab.Host{a: b, b: a} {
		for _, kind := range []string{"old-", "small-", "large-"} {
			awaitServed(env, h, "small-"+h.Name(), kind+peer.Name())
		}
		env.WaitForPath(h, peer, "direct")
	}
	env.WaitForOutput(a, []string{"trace", "small-n2", "large-n3"}, "path     direct to ")
	waitForDiagnosis(env, a, "-v", "control port: reachable on n3", "n3: direct to ")
}
