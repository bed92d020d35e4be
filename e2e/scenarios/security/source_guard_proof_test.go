//go:build linux

package security

import (
	"context"
	"fmt"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

// Even a policy that blocks nothing makes the bridge check that frames have passed their source guard.
// Adding and removing that check loses no packet.
func TestSourceGuardCannotBeSkippedUnderAPolicy(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.Heddle(h, "network", "create", "app")
	early, peer := env.Attach(h, "early", "app"), env.Attach(h, "peer", "app")
	awaitProof := func(want bool) {
		env.WaitFor(harness.SlowTimeout, fmt.Sprint("the bridge checks frames: ", want), func(ctx context.Context) error {
			err := h.Run(ctx, harness.InNetns("heddle-"+early.NetworkID[:12], []string{"nft", "list", "table", "bridge", "heddle-proof"})...)
			if (err == nil) != want {
				return fmt.Errorf("listing the table returned %v", err)
			}
			return nil
		})
	}
	gateway := peer.IPv4.Masked().Addr().Next() // frames for it never take the fast path
	stop := env.StartPing(h, "peer", gateway)
	env.Enforce(h, "app", `mode = "audit"`, h)
	awaitProof(true)
	env.Attach(h, "late", "app")
	env.CheckGuardCannotBeSkipped(h, "early", 0, peer)
	env.CheckGuardCannotBeSkipped(h, "late", 0, peer)
	env.Heddle(h, "policy", "rm", "app")
	awaitProof(false)
	stop()
}
