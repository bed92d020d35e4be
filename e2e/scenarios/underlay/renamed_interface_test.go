//go:build linux

package underlay

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

// A node keeps following its interface under a new name.
func TestRenamedInterface(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.MarkModified(h)
	network := env.CreateNetwork(h)
	env.Attach(h, "web", network)

	env.Sh(h, "ip link set eth0 down && ip link set eth0 name lan0 && ip link set lan0 up")
	defer env.Sh(h, "ip link set lan0 down && ip link set lan0 name eth0 && ip link set eth0 up")
	env.WaitForOutput(h, []string{"init", "--if-not-exists", "--advertise-addr", "lan0", "--data-path-addr", "lan0"})

	env.Sh(h, "ip link set lan0 mtu 1400")
	env.WaitForOutput(h, []string{"network", "inspect", network, "--format", "mtu {{.MTU}}"}, "mtu 1350")
}
