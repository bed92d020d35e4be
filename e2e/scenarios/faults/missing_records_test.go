//go:build linux

package faults

import (
	"os"
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
)

// A manager restarts without its saved records while the workers' daemons are stopped. Their workloads go
// on serving, and every restriction applies.
func TestRestrictionsNeedNoRecords(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartIngressCluster(t, "")
	manager, stays, goes := env.Host(1), env.Host(2), env.Host(3)

	env.Heddle(manager, "network", "create", "net", "--ipv6")
	env.Heddle(manager, "service", "create", "shop", "--network", "net", "--publish", "8080:80", "--publish", "8081:80")
	local := env.Attach(manager, "local", "net", "--tag", "app")
	env.Attach(goes, "outcast", "net", "--tag", "app")
	env.StartEchoBackend(stays, "far", "--network", "net", "--service", "shop", "--tag", "app")
	env.Enforce(manager, "net", "[[allow]]\nfrom = ['outside', 'tag:app']\nto = ['tag:app']\n", env.Nodes()...)
	first, second := env.ClientConn("tcp", manager.Addr(), 8080), env.ClientConn("tcp", manager.Addr(), 8081)
	held := env.HoldConnections(first, "far")
	env.HoldConnections(second, "far")

	env.StopDaemons(stays, goes)
	env.Must(manager.KillDaemon())
	env.Must(os.Remove(manager.Path(harness.StateDir + "/peers.jsonl")))
	env.Must(manager.StartDaemon())
	env.AwaitProblem(manager, "the endpoints of node n2 are unknown", true)
	env.AwaitFinding(manager, "remote endpoints", "warning", "node n3")
	env.CheckDNSAnswer(manager, "local", "NXDOMAIN", "nobody.heddle.internal")
	env.Heddle(manager, "node", "activate")
	env.CheckStillServed("after the restart", held)
	env.CheckReachable(goes, "outcast", local)

	// restrict runs a command, and expects an attempt to fail from then on.
	restrict := func(attempt func() error, args ...string) {
		t.Helper()
		env.Must(attempt())
		env.Heddle(manager, args...)
		if attempt() == nil {
			t.Errorf("%v is not in force when it returns", args)
		}
	}
	request := func(c harness.ConnSpec) func() error {
		return func() error { _, _, err := c.Request(); return err }
	}

	restrict(func() error { return env.Ping(goes, "outcast", harness.EndpointAddrs(local)...) }, "node", "rm", goes.Name(), "--force")
	restrict(request(second), "service", "update", "net/shop", "--publish-rm", "8081")
	env.CheckStillServed("after other restrictions", held)
	env.CheckReachable(stays, "far", local)
	restrict(request(first), "service", "update", "net/shop", "--allow-from", "192.0.2.0/24")

	env.Must(stays.StartDaemon())
	env.AwaitProblem(manager, "are unknown", false)
	env.CheckResolves(manager, "local", "far", env.Endpoint(stays, "far"))
	env.Must(goes.StartDaemon())
	env.Heddle(goes, "leave", "--force")
}
