//go:build linux

package underlay

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// A service's only backend stays reachable while a firewall blocks only WireGuard's ports. Unencrypted
// networks keep the direct path.
func TestBlockedWireGuardIsRelayed(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2})
	manager, a, b := env.Host(1), env.Host(2), env.Host(3)
	sealed, plain := env.CreateNetwork(manager, "--encrypted"), env.CreateNetwork(manager)
	vip := env.CreateVIPService(manager, sealed)[0]
	env.StartBackend(b, "only", sealed)
	env.Attach(a, "client", sealed)
	env.Attach(b, "page", plain)
	env.ServeIn(b, "page")
	env.Attach(a, "reader", plain)

	awaitBackend := func() {
		t.Helper()
		env.WaitFor(harness.SlowTimeout, "the client reaches the backend", func(context.Context) error {
			inClient := func(args []string) []string { return harness.InNetns("client", args) }
			if got := env.Greet(a, inClient, vip, "-n", "1", "-timeout", "200ms"); got.By["only"] == 0 {
				return fmt.Errorf("%+v", got)
			}
			return nil
		})
	}
	awaitBackend()

	for _, port := range []int{5379, 5381} {
		env.Must(env.ClosePort(port, []*lab.Host{a}, []*lab.Host{b}))
	}
	blocked := time.Now()
	awaitBackend()
	t.Log("relayed after", time.Since(blocked))
	env.WaitForPath(a, b, "relayed - WireGuard gets no reply")
	awaitServed(env, a, "reader", "page")
	env.AwaitFinding(a, "port 5379/udp", "problem", "WireGuard is blocked")

	env.RestartDaemon(b)
	awaitBackend()

	env.Must(env.EndPartitions())
	waitForEndpoints(env, a, b.Addr())
	waitForEndpoints(env, b, a.Addr())
	awaitBackend()
}
