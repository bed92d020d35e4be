//go:build linux

package e2e

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
)

// A workload reaches all subnets of its network without a default route through it.
func TestSubnetsNeedNoDefaultRoute(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 1})
	m, w := env.Host(1), env.Host(2)
	env.heddle(m, "network", "create", "apps", "--subnet", "10.85.0.0/24")
	env.heddle(m, "network", "create", "data", "--subnet", "10.86.0.0/24,10.86.1.0/24")
	env.heddle(m, "network", "create", "sealed", "--subnet", "10.87.0.0/24,10.87.1.0/24", "--internal")

	env.attach(m, "web", "apps") // provides the default route
	env.heddle(m, "network", "connect", "data", "web", "--ip", "10.86.0.9")
	env.checkReachable(m, "web", env.attach(w, "db", "data", "--ip", "10.86.1.9"))

	env.attach(m, "self", "data", "--host", "--ip", "10.86.0.10")
	env.sh(m, "ping -c 1 -W 10 10.86.1.9")

	env.attach(m, "near", "sealed", "--ip", "10.87.0.9")
	env.checkReachable(m, "near", env.attach(w, "far", "sealed", "--ip", "10.87.1.9"))
}
