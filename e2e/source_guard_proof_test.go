//go:build linux

package e2e

import (
	"context"
	"fmt"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// checkGuardCannotBeSkipped checks that a workload's frames are dropped while it sends them through
// its own ifb device, which makes them skip the netdev chains of its port.
func (env testEnv) checkGuardCannotBeSkipped(h *lab.Host, workload string, to cluster.Endpoint) {
	env.t.Helper()
	reach := func(context.Context) error { return env.ping(h, workload, to.IPv4.Addr()) }
	env.waitFor(slowTimeout, workload+" reaches "+to.Name, reach)
	env.sh(h, fmt.Sprintf(`ip -n %s link add own up type ifb &&
		ip netns exec %[1]s nft 'table netdev own { chain out { type filter hook egress device eth0 priority 0; fwd to own; }; }'`, workload))
	if reach(env.t.Context()) == nil {
		env.t.Errorf("a frame of %s skipped its source guard", workload)
	}
	env.sh(h, "ip netns exec "+workload+" nft delete table netdev own")
	env.waitFor(slowTimeout, workload+" reaches "+to.Name+" again", reach)
}

// Even a policy that blocks nothing makes the bridge check that frames have passed their source guard.
// Adding and removing that check loses no packet.
func TestSourceGuardCannotBeSkippedUnderAPolicy(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.heddle(h, "network", "create", "app")
	early, peer := env.attach(h, "early", "app"), env.attach(h, "peer", "app")
	awaitProof := func(want bool) {
		env.waitFor(slowTimeout, fmt.Sprint("the bridge checks frames: ", want), func(ctx context.Context) error {
			err := h.Run(ctx, inNetns("heddle-"+early.NetworkID[:12], []string{"nft", "list", "table", "bridge", "heddle-proof"})...)
			if (err == nil) != want {
				return fmt.Errorf("listing the table returned %v", err)
			}
			return nil
		})
	}
	gateway := peer.IPv4.Masked().Addr().Next() // frames for it never take the fast path
	stop := env.startPing(h, "peer", gateway)
	env.enforce(h, "app", `mode = "audit"`, h)
	awaitProof(true)
	env.attach(h, "late", "app")
	env.checkGuardCannotBeSkipped(h, "early", peer)
	env.checkGuardCannotBeSkipped(h, "late", peer)
	env.heddle(h, "policy", "rm", "app")
	awaitProof(false)
	stop()
}
