//go:build linux

package vm_test

import (
	"context"
	"testing"
)

// Debian's kernel lets a workload's frames skip the source guard, which the local one may not. Only
// here is it certain that the bridge's own check is what stops them.
func TestSourceGuardCannotBeSkipped(t *testing.T) {
	env := sharedCluster(t)
	h := env.manager
	env.run(h, "heddle", "network", "create", "guarded")
	t.Cleanup(func() {
		if err := h.Run(context.Background(), "heddle", "network", "rm", "guarded"); err != nil {
			t.Error(err)
		}
	})
	peer := env.attachTo("guarded", h, "peer")
	check := func(workload, mbits string) {
		t.Helper()
		if err := h.Run(t.Context(), probeArgs("skip-guard", "-mbits", mbits, workload, peer.Name, peer.IPv4.String())...); err != nil {
			t.Error(err)
		}
	}

	env.attachTo("guarded", h, "limited", "--rate-out", "1mbit")
	check("limited", "1")

	env.run(h, "sh", "-c", `echo 'mode = "audit"' | heddle policy apply guarded -`)
	env.waitFor("the policy is installed", func(ctx context.Context) error {
		return h.Run(ctx, "ip", "netns", "exec", "heddle-"+peer.NetworkID[:12], "nft", "list", "table", "bridge", "heddle-policy")
	})
	env.attachTo("guarded", h, "audited")
	check("audited", "0")
}
