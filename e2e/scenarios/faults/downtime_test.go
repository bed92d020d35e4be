//go:build linux

package faults

import (
	"context"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// Connections to a remote backend and its name outlast upgrades, restarts and downtime of both
// daemons. The cluster has no third node that could supply what a restarted one has forgotten.
func TestRestartsRemoveNothing(t *testing.T) {
	harness.Parallel(t)
	harness.NeedRoot(t)
	old := filepath.Dir(harness.Release(t))
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1, Lab: lab.Config{Bin: old}})
	env, a, b := harness.IngressEnv{Env: hosts, Client: hosts.Host(3)}, hosts.Host(1), hosts.Host(2)

	env.Heddle(a, "network", "create", "net", "--ipv6")
	env.Heddle(a, "service", "create", "shop", "--network", "net", "--port", "80", "--publish", "8080:80")
	env.Heddle(a, "attach", "by-socket", "--network", "net")
	env.Heddle(a, "attach", "by-rules", "--network", "net", "--label", "heddle.socket-balancing=false")
	env.StartEchoBackend(a, "near", "--network", "net", "--service", "shop")
	env.StartEchoBackend(b, "far", "--network", "net", "--service", "shop", "--alias", "db")
	far := env.Endpoint(b, "far")

	vip := netip.AddrPortFrom(env.InspectService(a, "net/shop").VIPs[0], 80)
	paths := []harness.ConnSpec{
		{NS: harness.NetnsPath(a, "by-socket"), Proto: "tcp", To: vip},
		{NS: harness.NetnsPath(a, "by-rules"), Proto: "tcp", To: vip},
		env.ClientConn("tcp", a.Addr(), 8080),
	}
	var held []harness.HeldConn
	for _, path := range paths {
		held = append(held, env.HoldConnections(path, "near", "far")...)
	}
	// An attach returns only after the node has applied its plan, including the load balancers.
	check := func(stage string) {
		t.Helper()
		env.Heddle(a, "attach", "by-rules", "--network", "net")
		env.CheckStillServed(stage, held)
	}

	env.Must(b.StopDaemon())
	env.Must(a.StopDaemon())
	env.InstallThisBuild(a)
	env.InstallThisBuild(b)
	env.Sh(a, "rm "+harness.StateDir+"/peers.jsonl") // now only the kernel knows the far backend
	env.Must(a.StartDaemon())
	check("after an upgrade with nobody to ask")
	for _, path := range paths {
		env.HoldConnections(path, "far")
	}

	env.Must(b.StartDaemon())
	env.WaitFor(testenv.Timeout, "the records arrive", func(ctx context.Context) error {
		_, err := env.Do(ctx, a, "resolve", "db", "--network", "net")
		return err
	})
	for _, h := range []*lab.Host{a, b, a} {
		env.Must(h.KillDaemon())
		env.Must(h.StartDaemon())
		check("after a restart of " + h.Name())
	}

	env.Must(b.StopDaemon())
	env.AwaitNodeDead(a, b.Name())
	check("with the backend's node suspended")
	env.CheckResolves(a, "by-socket", "db", far)
	env.Must(a.KillDaemon())
	env.Must(a.StartDaemon())
	check("after a restart with the backend's daemon stopped")
	env.CheckResolves(a, "by-socket", "db", far)

	// What really was removed while a node was down does not come back.
	env.Must(b.StartDaemon())
	env.Must(a.StopDaemon())
	env.Heddle(b, "detach", "far", "--grace", "0s")
	env.Must(a.StartDaemon())
	env.WaitFor(testenv.Timeout, "only the remaining backend is used", func(context.Context) error {
		for _, path := range slices.Repeat(paths, 10) {
			if got, _, err := path.Request(); got != "near" {
				return fmt.Errorf("%s reached %q: %v", path, got, err)
			}
		}
		return nil
	})
	env.CheckResolves(a, "by-socket", "db")
}
