//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/released"
	"github.com/heddle-net/heddle/internal/testenv"
)

// heldConn is an open connection, and the backend that serves it.
type heldConn struct {
	net.Conn
	path    connSpec
	backend string
}

// holdConnections opens connections along a path until each of the backends has one.
func (env testEnv) holdConnections(path connSpec, backends ...string) (held []heldConn) {
	env.t.Helper()
	for _, want := range backends {
		env.waitFor(testenv.Timeout, fmt.Sprintf("%s reaches %s", path, want), func(context.Context) error {
			conn, err := path.dial()
			if err != nil {
				return err
			}
			got, _, err := requestOn(conn)
			if got != want {
				conn.Close()
				return fmt.Errorf("reached %q: %v", got, err)
			}
			env.t.Cleanup(func() { conn.Close() })
			held = append(held, heldConn{conn, path, want})
			return nil
		})
	}
	return held
}

// checkStillServed checks that each connection is still open, and that its path takes a new one.
func (env testEnv) checkStillServed(stage string, held []heldConn) {
	env.t.Helper()
	for _, c := range held {
		if got, _, err := requestOn(c); got != c.backend {
			env.t.Errorf("%s: the connection by %s to %s got %q: %v", stage, c.path, c.backend, got, err)
		}
		if _, _, err := c.path.request(); err != nil {
			env.t.Errorf("%s: a new connection by %s failed: %v", stage, c.path, err)
		}
	}
	if env.t.Failed() {
		env.t.FailNow()
	}
}

// installThisBuild makes a host's next daemon the version under test.
func (env testEnv) installThisBuild(h *lab.Host) {
	env.t.Helper()
	dir, err := cluster.Bin()
	env.must(err)
	h.Install(filepath.Join(dir, "heddle"))
}

// Connections to a remote backend and its name outlast upgrades, restarts and downtime of both
// daemons. The cluster has no third node that could supply what a restarted one has forgotten.
func TestRestartsRemoveNothing(t *testing.T) {
	t.Parallel()
	needRoot(t)
	old := filepath.Dir(buildCommit(t, released.Level10))
	hosts := startCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1, Lab: lab.Config{Bin: old}})
	env, a, b := ingressEnv{hosts, hosts.Host(3)}, hosts.Host(1), hosts.Host(2)

	env.heddle(a, "network", "create", "net", "--ipv6")
	env.heddle(a, "service", "create", "shop", "--network", "net", "--port", "80", "--publish", "8080:80")
	env.heddle(a, "attach", "by-socket", "--network", "net")
	env.heddle(a, "attach", "by-rules", "--network", "net", "--label", "heddle.socket-balancing=false")
	env.startEchoBackend(a, "near", "--network", "net", "--service", "shop")
	env.startEchoBackend(b, "far", "--network", "net", "--service", "shop", "--alias", "db")
	far := env.endpoint(b, "far")

	vip := netip.AddrPortFrom(env.inspectService(a, "net/shop").VIPs[0], 80)
	paths := []connSpec{
		{ns: netnsPath(a, "by-socket"), proto: "tcp", to: vip},
		{ns: netnsPath(a, "by-rules"), proto: "tcp", to: vip},
		env.clientConn("tcp", a.Addr(), 8080),
	}
	var held []heldConn
	for _, path := range paths {
		held = append(held, env.holdConnections(path, "near", "far")...)
	}
	// An attach returns only after the node has applied its plan, including the load balancers.
	check := func(stage string) {
		t.Helper()
		env.heddle(a, "attach", "by-rules", "--network", "net")
		env.checkStillServed(stage, held)
	}

	env.must(b.StopDaemon())
	env.must(a.StopDaemon())
	env.installThisBuild(a)
	env.installThisBuild(b)
	env.must(a.StartDaemon())
	check("after an upgrade with nobody to ask")
	for _, path := range paths {
		env.holdConnections(path, "far")
	}

	env.must(b.StartDaemon())
	env.waitFor(testenv.Timeout, "the records arrive", func(ctx context.Context) error {
		_, err := env.Do(ctx, a, "resolve", "db", "--network", "net")
		return err
	})
	for _, h := range []*lab.Host{a, b, a} {
		env.must(h.KillDaemon())
		env.must(h.StartDaemon())
		check("after a restart of " + h.Name())
	}

	env.must(b.StopDaemon())
	env.awaitNodeDead(a, b.Name())
	check("with the backend's node suspended")
	env.checkResolves(a, "by-socket", "db", far)
	env.must(a.KillDaemon())
	env.must(a.StartDaemon())
	check("after a restart with the backend's daemon stopped")
	env.checkResolves(a, "by-socket", "db", far)

	// What really was removed while a node was down does not come back.
	env.must(b.StartDaemon())
	env.must(a.StopDaemon())
	env.heddle(b, "detach", "far", "--grace", "0s")
	env.must(a.StartDaemon())
	env.waitFor(testenv.Timeout, "only the remaining backend is used", func(context.Context) error {
		for _, path := range slices.Repeat(paths, 10) {
			if got, _, err := path.request(); got != "near" {
				return fmt.Errorf("%s reached %q: %v", path, got, err)
			}
		}
		return nil
	})
	env.checkResolves(a, "by-socket", "db")
}
