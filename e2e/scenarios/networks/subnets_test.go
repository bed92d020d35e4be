//go:build linux

package networks

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

// A workload reaches all subnets of its network without a default route through it.
func TestSubnetsNeedNoDefaultRoute(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	m, w := env.Host(1), env.Host(2)
	env.Heddle(m, "network", "create", "apps", "--subnet", "10.85.0.0/24")
	env.Heddle(m, "network", "create", "data", "--subnet", "10.86.0.0/24,10.86.1.0/24")
	env.Heddle(m, "network", "create", "sealed", "--subnet", "10.87.0.0/24,10.87.1.0/24", "--internal")

	env.Attach(m, "web", "apps") // provides the default route
	env.Heddle(m, "network", "connect", "data", "web", "--ip", "10.86.0.9")
	env.CheckReachable(m, "web", env.Attach(w, "db", "data", "--ip", "10.86.1.9"))

	env.Attach(m, "self", "data", "--host", "--ip", "10.86.0.10")
	env.Sh(m, "ping -c 1 -W 10 10.86.1.9")

	env.Attach(m, "near", "sealed", "--ip", "10.87.0.9")
	env.CheckReachable(m, "near", env.Attach(w, "far", "sealed", "--ip", "10.87.1.9"))
}
