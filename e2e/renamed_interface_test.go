//go:build linux

package e2e

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
)

// A node keeps following its interface under a new name.
func TestRenamedInterface(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.markModified(h)
	network := env.createNetwork(h)
	env.attach(h, "web", network)

	env.sh(h, "ip link set eth0 down && ip link set eth0 name lan0 && ip link set lan0 up")
	defer env.sh(h, "ip link set lan0 down && ip link set lan0 name eth0 && ip link set eth0 up")
	env.waitForOutput(h, []string{"init", "--if-not-exists", "--advertise-addr", "lan0", "--data-path-addr", "lan0"})

	env.sh(h, "ip link set lan0 mtu 1400")
	env.waitForOutput(h, []string{"network", "inspect", network, "--format", "mtu {{.MTU}}"}, "mtu 1350")
}
