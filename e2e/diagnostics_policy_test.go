//go:build linux

package e2e

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

const (
	denyAll  = "mode = \"enforce\"\n"
	auditAll = "mode = \"audit\"\n"
	webToDB  = denyAll + `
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
	testEnv
	a, b   *lab.Host
	db     cluster.Endpoint
	server *lab.Process
}

func startTiers(t *testing.T) tiersCluster {
	c := tiersCluster{testEnv: startCluster(t, cluster.Config{Managers: 1, Workers: 1})}
	c.a, c.b = c.Host(1), c.Host(2)
	c.startResolvers(c.a, c.b)
	c.heddle(c.a, "network", "create", "blue", "--subnet", "10.81.0.0/24")
	c.heddle(c.a, "service", "create", "store", "--network", "blue", "--port", "80:8080",
		"--publish", "9000:8080", "--publish", "9000:8080/udp")
	c.attach(c.a, "web", "blue", "--tag", "web")
	c.db = c.attach(c.b, "db", "blue", "--tag", "db", "--service", "store")
	c.server = c.startInWorkload(c.b, "db", probe.Args("answer", "-name", "db")...)
	return c
}

// applyPolicy applies a policy to a network, and waits until the hosts have it in their kernels.
func (env testEnv) applyPolicy(network, text string, hosts ...*lab.Host) {
	env.t.Helper()
	env.enforce(env.Host(1), network, text, hosts...)
	want := env.heddle(env.Host(1), "policy", "show", network)
	for _, h := range hosts {
		env.waitFor(slowTimeout, h.Name()+" has the policy", func(ctx context.Context) error {
			got, err := env.Do(ctx, h, "policy", "show", network, "--stale")
			if drift := env.doctor(h).Drift; err == nil && (got != want || len(drift) > 0) {
				err = fmt.Errorf("it has %q, with the differences %v", got, drift)
			}
			return err
		})
	}
}

// dropVXLAN makes a host's firewall drop incoming VXLAN packets, until the result is called.
func (env testEnv) dropVXLAN(h *lab.Host) (undo func()) {
	env.t.Helper()
	env.loadNftRules(h, "table inet wall { chain in { type filter hook input priority 0; udp dport 4789 drop; }; }")
	return func() { env.sh(h, "nft delete table inet wall") }
}

// checkNothingLogged checks that a network's flow log and denial counters are empty.
func (env testEnv) checkNothingLogged(network string, hosts ...*lab.Host) {
	env.t.Helper()
	if out := env.heddle(env.Host(1), "flows", network, "--format", "{{.Verdict}} {{.From}} {{.To}} {{.Service}}"); out != "" {
		env.t.Errorf("the flow log has probes:\n%s", out)
	}
	for _, h := range hosts {
		for name, value := range env.metrics(h) {
			if strings.HasPrefix(name, "heddle_policy_denied_packets_total") && value > 0 {
				env.t.Errorf("%s: %s is %v", h.Name(), name, value)
			}
		}
	}
}

// A policy that denies all traffic between workloads is not a fault, and does not hide one.
func TestDoctorUnderPolicy(t *testing.T) {
	t.Parallel()
	c := startTiers(t)
	const onlyHostToDB = "[[allow]]\nfrom = 'host'\nto = 'tag:db'\nports = ['8080/tcp', '8080/udp']\n"
	for _, policy := range []string{auditAll, onlyHostToDB} {
		c.applyPolicy("blue", policy, c.a, c.b)
		c.awaitHealthy(c.a, "under "+policy)
		c.awaitHealthy(c.b, "under "+policy)
	}
	c.applyPolicy("blue", denyAll, c.a, c.b)
	c.awaitFinding(c.a, "network policy", "warning", "cuts off backends of service store")
	c.awaitFinding(c.a, "published ports", "warning", "denies all clients of published ports of service store")
	c.awaitFinding(c.a, "port 4789/udp", "ok", "n2 are reachable")

	undo := c.dropVXLAN(c.b)
	c.awaitFinding(c.a, "port 4789/udp", "problem", "VXLAN is blocked")
	undo()

	c.must(c.server.Kill())
	c.awaitFinding(c.a, "services", "problem", "db on n2 does not accept connections")
	c.awaitFinding(c.b, "services", "problem", "db on n2 does not accept connections")
	c.checkNothingLogged("blue", c.a, c.b)
}

// traceAll runs each kind of trace from web to db at once. Each must fail at the given place, or
// nowhere if that is "".
func (c tiersCluster) traceAll(wantForward, wantReturn string, all ...string) {
	c.t.Helper()
	var wg sync.WaitGroup
	for _, args := range all {
		wg.Go(func() { c.checkTrace(c.a, wantForward, wantReturn, strings.Fields(args)...) })
	}
	wg.Wait()
}

var (
	directTraces    = []string{"web db", "web db --port 8080", "web db --port 8080/udp", "web db --port 8081/udp", "web store --port 80"}
	publishedTraces = []string{"192.0.2.77 n1 --port 9000", "192.0.2.77 n1 --port 9000/udp"}
)

// Trace gives the policy's verdict and finds a broken return path, and its probes are never logged.
func TestTraceUnderPolicy(t *testing.T) {
	t.Parallel()
	c := startTiers(t)
	c.sh(c.a, "ip route add 192.0.2.77 via "+c.b.Addr().String())
	c.startInWorkload(c.b, "db", probe.Args("hold", "8081/udp")...) // it never replies
	c.awaitOutput(c.b, ":8081", inNetns("db", []string{"ss", "-lun"})...)
	c.awaitTrace(c.a, "", "", "web", "store", "--port", "80")

	c.applyPolicy("blue", denyAll, c.a, c.b)
	c.traceAll("policy on n1", "", directTraces...)
	for _, policy := range []string{auditAll, webToDB} {
		c.applyPolicy("blue", policy, c.a, c.b)
		c.traceAll("", "", slices.Concat(directTraces, publishedTraces, []string{"web n1 --port 9000", "web n2 --port 9000"})...)
	}

	undo := c.dropVXLAN(c.a)
	c.traceAll("", "host's firewall on n1", directTraces...)
	c.traceAll("workload on n1", "host's firewall on n1", publishedTraces...)
	undo()
	c.checkNothingLogged("blue", c.a, c.b)

	// An application's connection right after a probe is still logged, and so is one in the other direction.
	c.checkTrace(c.a, "", "", "web", "db", "--port", "8080")
	c.sh(c.a, strings.Join(inNetns("web", probe.Args("greet", "-n", "1", c.db.IPv4.Addr().String()+":8080")), " "))
	c.awaitFlow("blue", "allowed web db 8080/tcp", c.a, []string{"true"})
	c.awaitFlow("blue", "denied db web 80/tcp", c.b, greeting("db", c.endpoint(c.a, "web").IPv4.Addr()))
}
