//go:build linux

package diagnostics

import (
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

const (
	denyAll = "mode = \"enforce\"\n"
	webToDB = denyAll + `
[[allow]]
from = ["tag:web", "outside", "host"]
to = ["tag:db"]
ports = ["8080/tcp", "8080/udp", "8081/udp", "icmp"]

[[allow]]
from = ["tag:web"]
to = ["host"]
`
)

// tiersCluster has the workload web on node a, and db on node b. db is the backend of the service
// store, which is published on port 9000.
type tiersCluster struct {
	harness.Env
	a, b   *lab.Host
	db     cluster.Endpoint
	server *lab.Process
}

func startTiers(t *testing.T) tiersCluster {
	c := tiersCluster{Env: harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})}
	c.a, c.b = c.Host(1), c.Host(2)
	c.StartResolvers(c.a, c.b)
	c.Heddle(c.a, "network", "create", "blue", "--subnet", "10.81.0.0/24")
	c.Heddle(c.a, "service", "create", "store", "--network", "blue", "--port", "80:8080",
		"--publish", "9000:8080", "--publish", "9000:8080/udp")
	c.Attach(c.a, "web", "blue", "--tag", "web")
	c.db = c.Attach(c.b, "db", "blue", "--tag", "db", "--service", "store")
	c.server = c.StartInWorkload(c.b, "db", probe.Args("answer", "-name", "db")...)
	return c
}

// dropVXLAN makes a host's firewall drop incoming VXLAN packets, until the result is called.
func dropVXLAN(env harness.Env, h *lab.Host) (undo func()) {
	env.T.Helper()
	loadNftRules(env, h, "table inet wall { chain in { type filter hook input priority 0; udp dport 4789 drop; }; }")
	return func() { env.Sh(h, "nft delete table inet wall") }
}

// checkNothingLogged checks that a network's flow log and denial counters are empty.
func checkNothingLogged(env harness.Env, network string, hosts ...*lab.Host) {
	env.T.Helper()
	if out := env.Heddle(env.Host(1), "flows", network, "--format", "{{.Verdict}} {{.From}} {{.To}} {{.Service}}"); out != "" {
		env.T.Errorf("the flow log has probes:\n%s", out)
	}
	for _, h := range hosts {
		for name, value := range env.Metrics(h) {
			if strings.HasPrefix(name, "heddle_policy_denied_packets_total") && value > 0 {
				env.T.Errorf("%s: %s is %v", h.Name(), name, value)
			}
		}
	}
}

// A policy that denies all traffic between workloads is not a fault, and does not hide one.
func TestDoctorUnderPolicy(t *testing.T) {
	harness.Parallel(t)
	c := startTiers(t)
	const onlyHostToDB = "[[allow]]\nfrom = 'host'\nto = 'tag:db'\nports = ['8080/tcp', '8080/udp']\n"
	for _, policy := range []string{harness.AuditAll, onlyHostToDB} {
		c.ApplyPolicy("blue", policy, c.a, c.b)
		c.AwaitHealthy(c.a, "under "+policy)
		c.AwaitHealthy(c.b, "under "+policy)
	}
	c.ApplyPolicy("blue", denyAll, c.a, c.b)
	c.AwaitFinding(c.a, "network policy", "warning", "cuts off backends of service store")
	c.AwaitFinding(c.a, "published ports", "warning", "denies all clients of published ports of service store")
	c.AwaitFinding(c.a, "port 4789/udp", "ok", "n2 are reachable")

	undo := dropVXLAN(c.Env, c.b)
	c.AwaitFinding(c.a, "port 4789/udp", "problem", "VXLAN is blocked")
	undo()

	c.Must(c.server.Kill())
	c.AwaitFinding(c.a, "services", "problem", "db on n2 does not accept connections")
	c.AwaitFinding(c.b, "services", "problem", "db on n2 does not accept connections")
	checkNothingLogged(c.Env, "blue", c.a, c.b)
}

// traceAll runs each kind of trace from web to db at once. Each must fail at the given place, or
// nowhere if that is "".
func (c tiersCluster) traceAll(wantForward, wantReturn string, all ...string) {
	c.T.Helper()
	var wg sync.WaitGroup
	for _, args := range all {
		wg.Go(func() { checkTrace(c.Env, c.a, wantForward, wantReturn, strings.Fields(args)...) })
	}
	wg.Wait()
}

var (
	directTraces    = []string{"web db", "web db --port 8080", "web db --port 8080/udp", "web db --port 8081/udp", "web store --port 80"}
	publishedTraces = []string{"192.0.2.77 n1 --port 9000", "192.0.2.77 n1 --port 9000/udp"}
)

// Trace gives the policy's verdict and finds a broken return path, and its probes are never logged.
func TestTraceUnderPolicy(t *testing.T) {
	harness.Parallel(t)
	c := startTiers(t)
	c.Sh(c.a, "ip route add 192.0.2.77 via "+c.b.Addr().String())
	c.StartInWorkload(c.b, "db", probe.Args("hold", "8081/udp")...) // it never replies
	c.AwaitOutput(c.b, ":8081", harness.InNetns("db", []string{"ss", "-lun"})...)
	c.AwaitTrace(c.a, "", "", "web", "store", "--port", "80")

	c.ApplyPolicy("blue", denyAll, c.a, c.b)
	c.traceAll("policy on n1", "", directTraces...)
	for _, policy := range []string{harness.AuditAll, webToDB} {
		c.ApplyPolicy("blue", policy, c.a, c.b)
		c.traceAll("", "", slices.Concat(directTraces, publishedTraces, []string{"web n1 --port 9000", "web n2 --port 9000"})...)
	}

	undo := dropVXLAN(c.Env, c.a)
	c.traceAll("", "host's firewall on n1", directTraces...)
	c.traceAll("workload on n1", "host's firewall on n1", publishedTraces...)
	undo()
	checkNothingLogged(c.Env, "blue", c.a, c.b)

	// An application's connection right after a probe is still logged, and so is one in the other direction.
	checkTrace(c.Env, c.a, "", "", "web", "db", "--port", "8080")
	c.Sh(c.a, strings.Join(harness.InNetns("web", probe.Args("greet", "-n", "1", c.db.IPv4.Addr().String()+":8080")), " "))
	c.AwaitFlow("blue", "allowed web db 8080/tcp", c.a, []string{"true"})
	c.AwaitFlow("blue", "denied db web 80/tcp", c.b, harness.Greeting("db", c.Endpoint(c.a, "web").IPv4.Addr()))
}
