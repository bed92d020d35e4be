//go:build linux

package underlay

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// Two distant workers that enter an encrypted network together send WireGuard initiations that cross.
// Their workloads must not have to wait for WireGuard's own retry.
func TestDistantNodesEnterEncryptedNetworkTogether(t *testing.T) {
	harness.Parallel(t)
	const beforeRetry = 3500 * time.Millisecond // WireGuard's 5 s began before the attaches returned

	env := harness.StartHosts(t, cluster.Config{Managers: 1, Spare: 2})
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	for _, h := range env.Hosts() {
		env.MarkModified(h)
	}
	wan, err := env.Route(false)
	env.Must(err)
	defer wan.Close()
	env.Must(env.Form(t.Context()))
	token := env.Heddle(m, "token", "create", "worker", "-q")
	env.Heddle(m, "network", "create", "sealed", "--encrypted")

	together := func(step func(*lab.Host) error) {
		var both sync.WaitGroup
		for _, h := range []*lab.Host{a, b} {
			both.Go(func() {
				if err := step(h); err != nil {
					t.Error(err)
				}
			})
		}
		both.Wait()
	}
	wan.SetRoundTrip(250 * time.Millisecond)
	together(func(h *lab.Host) error { return env.Join(t.Context(), h, token) })
	waitForGossip(env, m, a, b)

	together(func(h *lab.Host) error {
		_, err := env.Do(t.Context(), h, "attach", "w", "--network", "sealed")
		return err
	})
	peer := env.Endpoint(b, "w").IPv4.Addr().String()
	env.Must(harness.Eventually(t.Context(), beforeRetry, func(ctx context.Context) error {
		return a.Run(ctx, harness.InNetns("w", []string{"ping", "-c1", "-W0.5", peer})...)
	}))
}
