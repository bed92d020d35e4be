//go:build linux

package diagnostics

import (
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// checkTrace runs heddle trace on h and checks where the forward and return paths fail.
func checkTrace(env harness.Env, h *lab.Host, wantForward, wantReturn string, args ...string) harness.TraceResult {
	env.T.Helper()
	got, err := harness.RunTrace(env.T.Context(), h, wantForward, wantReturn, args...)
	if err != nil {
		env.T.Error(err)
	}
	return got
}

// Trace reports the stage and node of each fault, and the suggested fix works.
//
//heddle:tier core
func TestTraceNamesTheFault(t *testing.T) {
	harness.Parallel(t) // mostly waits
	env, a, b := startDoctorCluster(t)
	net := env.Endpoint(a, "web").Network
	healthy := env.AwaitTrace(a, "", "", "web", "db")
	for _, s := range append(healthy.There.Stages, healthy.Back.Stages...) {
		if s.Probe != "arrived" || s.Mend != "" {
			t.Errorf("unexpected stage on a working path: %+v", s)
		}
	}
	if len(healthy.There.Stages) < 15 {
		t.Errorf("got only %d stages: %+v", len(healthy.There.Stages), healthy.There.Stages)
	}

	env.Heddle(a, "service", "create", "api", "--network", net, "--port", "80:8080")
	env.AwaitTrace(a, "service on n1", "", "web", "api")
	env.Attach(b, "be", net, "--service", "api")
	env.AwaitTrace(a, "listener on n2", "", "web", "api", "--port", "80")
	env.Heddle(a, "service", "rm", "api")
	checkTrace(env, a, "", "", "web", b.Addr().String())
	checkTrace(env, a, "published port on n2", "", "web", "n2", "--port", "8080")
	checkTrace(env, b, "node on n1", "", "web", a.Addr().String()) // b is a worker and cannot make another node send probes outside

	// A host without a default route may be on an isolated site, so doctor only warns.
	env.Sh(a, "ip route save default > /run/default-route && ip route del default")
	if f := checkTrace(env, a, "host's route on n1", "", "web", "198.51.100.1", "--port", "443").There.Fault; f != nil && !strings.Contains(f.Found, "no default route") {
		t.Errorf("the trace found %q, want the default route", f.Found)
	}
	env.CheckOutput(a, "heddle doctor -v && echo passed", "no default route", "passed")
	env.Sh(a, "ip route restore < /run/default-route")

	for i := range 3 {
		env.Attach(a, fmt.Sprint("w", i), net)
		env.Attach(b, fmt.Sprint("d", i), net)
	}
	env.Sh(a, "ip -n w0 route add blackhole "+env.Endpoint(b, "d0").IPv4.Addr().String())
	env.Sh(b, "ip -n d1 route add prohibit "+env.Endpoint(a, "w1").IPv4.Addr().String())
	env.Sh(b, "ip netns exec d2 nft 'add table inet own; add chain inet own in { type filter hook input priority 0; policy drop; }'")
	starved := env.Attach(b, "starved", net, "--rate-out", "1kbit").IPv4.Addr()
	env.Sh(b, fmt.Sprintf("ip netns exec starved ping -q -c 12 -l 12 -s 1200 -w 1 %s || true", env.Endpoint(b, "db").IPv4.Addr())) // fills its queue
	var all sync.WaitGroup
	all.Go(func() { env.AwaitTrace(a, "", "bandwidth limit on n2", "web", starved.String()) })
	all.Go(func() { env.AwaitFinding(b, "workloads", "warning", "limit of 1kbit") })
	all.Go(func() { checkTrace(env, a, "listener on n2", "", "web", "db", "--port", "80") })
	all.Go(func() { env.AwaitTrace(b, "route on n1", "", "w0", "d0") })
	all.Go(func() { env.AwaitTrace(a, "", "route on n2", "w1", "d1") })
	all.Go(func() { env.AwaitTrace(b, "own firewall on n2", "", "w2", "d2") })
	all.Wait()
	checkSilentUDPServers(env, a, b, net)
	checkPolicyFixes(env, a, b, net)

	loadNftRules(env, b, "table inet other {\nchain in { type filter hook input priority 0;\nudp dport 4789 drop\n}\n}\n")
	got := env.AwaitTrace(a, "host's firewall on n2", "", "web", "db")
	if f := got.There.Fault; f != nil {
		env.Sh(b, f.Mend)
		checkTrace(env, a, "", "", "web", "db")
	}
	if err := env.ClosePort(4789, []*lab.Host{b}, []*lab.Host{a}); err != nil {
		t.Fatal(err)
	}
	checkTrace(env, a, "", "underlay on n2", "web", "db")
	if err := env.Heal(); err != nil {
		t.Fatal(err)
	}
}

// ignoreDatagrams opens port 514/udp in a workload, or on its host if that is "", and never replies.
func ignoreDatagrams(env harness.Env, h *lab.Host, workload string) {
	env.Must(lab.InNetNS(harness.NetnsPath(h, workload), func() error {
		conn, err := net.ListenPacket("udp", ":514")
		if err == nil {
			env.T.Cleanup(func() { conn.Close() })
		}
		return err
	}))
}

// A UDP server need not reply, wherever it runs. A closed port and a broken route are still faults.
func checkSilentUDPServers(env harness.Env, a, b *lab.Host, network string) {
	env.Attach(b, "logs", network, "--publish", "5140:514/udp")
	ignoreDatagrams(env, b, "logs")
	ignoreDatagrams(env, b, "")
	env.Sh(b, "ip addr add 203.0.113.9/32 dev lo")
	env.Sh(a, fmt.Sprintf(`set -e
		ip route add 203.0.113.9 via %s; ip route add blackhole 203.0.113.10
		ip link add dead up type bridge; ip route add 203.0.113.11 dev dead`, b.Addr()))
	defer env.Sh(a, "ip link del dead")

	var all sync.WaitGroup
	for to, want := range map[string]string{
		"logs 514": "", "n2 5140": "", "203.0.113.9 514": "",
		"logs 515": "listener on n2", "n2 515": "published port on n2", "203.0.113.9 515": "host's route on n1",
		"203.0.113.10 514": "host's route on n1", "203.0.113.11 514": "host's route on n1",
	} {
		name, port, _ := strings.Cut(to, " ")
		all.Go(func() { checkTrace(env, a, want, "", "web", name, "--port", port+"/udp") })
	}
	all.Wait()
}

// A denied datagram is a fault, and the fix that restores a lost tag can be pasted.
func checkPolicyFixes(env harness.Env, a, b *lab.Host, network string) {
	env.Enforce(a, network, "[[allow]]\nfrom = '*'\nto = 'tag:logs'\nports = '514/udp'\n", a, b)
	defer env.Heddle(a, "policy", "rm", network)

	const rule = "`to = [\"203.0.113.9\"]` and `ports = [\"514/udp\"]`"
	if f := checkTrace(env, a, "policy on n1", "", "web", "203.0.113.9", "--port", "514/udp").There.Fault; f != nil && !strings.Contains(f.Mend, rule) {
		env.T.Errorf("the fix %q lacks the rule %s", f.Mend, rule)
	}
	if f := checkTrace(env, a, "policy on n1", "", "web", "logs", "--port", "514/udp").There.Fault; f != nil {
		env.Sh(b, f.Mend)
		env.AwaitTrace(a, "", "", "web", "logs", "--port", "514/udp")
	}
}
