//go:build linux

package faults

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

// A workload finds its network's services at once, even if its node has just lost the manager that it
// was following. That is one of the three, so each is cut off in turn.
func TestAttachWhileSourceIsPartitioned(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 3, Workers: 1})
	worker := env.Host(4)

	for _, manager := range env.Managers() {
		name := "without-" + manager.Name()
		env.Heddle(manager, "network", "create", name)
		env.Heddle(manager, "service", "create", "db", "--network", name, "--external", "192.0.2.9")

		// Gossip keeps working, because an attach that waits for acknowledgments would hide the delay.
		env.Sh(worker, "nft 'add table ip cut; add chain ip cut in { type filter hook input priority 0; }; "+
			"add rule ip cut in ip saddr "+manager.Addr().String()+" tcp sport 5377 drop'")
		env.Heddle(worker, "attach", name, "--network", name)
		env.CheckDNSAnswer(worker, name, "NOERROR 192.0.2.9", "db")
		env.Sh(worker, "nft delete table ip cut")
	}
}
