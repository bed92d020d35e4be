//go:build linux

package e2e

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// A service's only backend stays reachable while a firewall blocks only WireGuard's ports. Unencrypted
// networks keep the direct path.
func TestBlockedWireGuardIsRelayed(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 2})
	manager, a, b := env.Host(1), env.Host(2), env.Host(3)
	sealed, plain := env.createNetwork(manager, "--encrypted"), env.createNetwork(manager)
	vip := env.createVIPService(manager, sealed)[0]
	env.startBackend(b, "only", sealed)
	env.attach(a, "client", sealed)
	env.attach(b, "page", plain)
	env.serveIn(b, "page")
	env.attach(a, "reader", plain)

	awaitBackend := func() {
		t.Helper()
		env.waitFor(slowTimeout, "the client reaches the backend", func(context.Context) error {
			inClient := func(args []string) []string { return inNetns("client", args) }
			if got := env.greet(a, inClient, vip, "-n", "1", "-timeout", "200ms"); got.By["only"] == 0 {
				return fmt.Errorf("%+v", got)
			}
			return nil
		})
	}
	awaitBackend()

	for _, port := range []int{5379, 5381} {
		env.must(env.ClosePort(port, []*lab.Host{a}, []*lab.Host{b}))
	}
	blocked := time.Now()
	awaitBackend()
	t.Log("relayed after", time.Since(blocked))
	env.waitForPath(a, b, "relayed - WireGuard gets no reply")
	env.awaitServed(a, "reader", "page")
	env.awaitFinding(a, "port 5379/udp", "problem", "WireGuard is blocked")

	env.restartDaemon(b)
	awaitBackend()

	env.must(env.EndPartitions())
	env.waitForEndpoints(a, b.Addr())
	env.waitForEndpoints(b, a.Addr())
	awaitBackend()
}
