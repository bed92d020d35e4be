//go:build linux

package e2e

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// Two NATed workers that have a direct path keep working as a pair without any relay.
func TestNATedPairWithoutRelay(t *testing.T) {
	t.Parallel()
	t.Run("the relay fails", func(t *testing.T) {
		t.Parallel()
		env := startHosts(t, cluster.Config{Managers: 1, Spare: 4})
		env.moveBehindNAT(lab.HomeNAT, env.Host(4), env.Host(2))
		env.moveBehindNAT(lab.HomeNAT, env.Host(5), env.Host(3))
		env.checkPairSurvivesCut(env.Host(1))
	})
	t.Run("their Internet line fails", func(t *testing.T) {
		t.Parallel()
		env := startHosts(t, cluster.Config{Managers: 1, Spare: 3})
		env.moveBehindNAT(lab.HomeNAT, env.Host(4), env.Host(2), env.Host(3))
		env.checkPairSurvivesCut(env.Host(4))
	})
}

// checkPairSurvivesCut joins n2 and n3, which are behind NAT, and disconnects a host that they need
// to reach their only relay, n1.
func (env testEnv) checkPairSurvivesCut(cut *lab.Host) {
	t := env.t
	cloud, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.must(env.Form(t.Context()))
	token := env.heddle(cloud, "token", "create", "worker", "-q")
	env.heddle(cloud, "network", "create", "sealed", "--encrypted")
	start := func(h *lab.Host, name string, flags ...string) {
		t.Helper()
		env.heddle(h, append([]string{"attach", name, "--network", "sealed"}, flags...)...)
		env.serveIn(h, name)
	}
	for _, h := range []*lab.Host{a, b} {
		env.heddle(h, "join", cloud.Addr().String(), "--token", token)
		start(h, "old-"+h.Name())
	}
	env.waitForGossip(cloud, a, b)
	env.waitForPath(a, b, "direct")
	env.waitForPath(b, a, "direct")

	env.must(env.Cut(cut))
	defer func() { env.must(env.Lab.Join(cut)) }()
	// By the time that the relay counts as dead, so would a peer whose gossip depended on it.
	states := []string{"status", "--format", "{{range .Peers}}{{.Name}} {{.State}},{{end}}"}
	env.waitForOutput(a, states, "n1 dead,")
	env.waitForOutput(b, states, "n1 dead,")

	// A record with these labels does not fit in a packet, so it needs a stream.
	var large []string
	for _, key := range []string{"a", "b", "c", "d", "e"} {
		large = append(large, "--label", key+"="+strings.Repeat("x", 250))
	}
	for h, peer := range map[*lab.Host]*lab.Host{a: b, b: a} {
		if got := env.heddle(h, states...); !strings.Contains(got, peer.Name()+" alive,") {
			t.Errorf("the peers of %s are %s", h.Name(), got)
		}
		start(h, "small-"+h.Name())
		start(h, "large-"+h.Name(), large...)
	}
	for h, peer := range map[*lab.Host]*lab.Host{a: b, b: a} {
		for _, kind := range []string{"old-", "small-", "large-"} {
			env.awaitServed(h, "small-"+h.Name(), kind+peer.Name())
		}
		env.waitForPath(h, peer, "direct")
	}
	env.waitForOutput(a, []string{"trace", "small-n2", "large-n3"}, "path     direct to ")
	env.waitForDiagnosis(a, "-v", "control port: reachable on n3", "n3: direct to ")
}
