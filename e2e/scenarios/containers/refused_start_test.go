//go:build linux

package containers

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

// Docker 29 forgets a container's network if heddle refuses it as late as the join. With Docker's own
// IPAM driver, no request for an address comes before that.
//
//heddle:tier ci engines
func TestRefusedStartKeepsNetwork(t *testing.T) {
	harness.Parallel(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1})
	env, h := hosts.StartEngines(hosts.Hosts()), hosts.Host(1)
	env.Docker(h, "network", "create", "-d", "heddle", "--subnet", "10.99.0.0/24", "app")
	env.RunContainer(h, "web", "app", "--restart", "always")
	const endpoints = "heddle endpoint ls --local --format '{{.Name}} {{.State}} {{.Tags}}'"

	env.Heddle(h, "node", "update", "--availability", "pause", h.Name())
	env.CheckOutput(h, "docker restart web", "does not accept new endpoints")
	env.Heddle(h, "node", "activate")
	env.AwaitPrints(h, endpoints, "web ready []")

	// heddle must ask which container starts, and Docker does not respond while it restores them.
	env.Heddle(h, "endpoint", "update", "web", "--tag-add", "quarantine")
	env.CyclePower(h)
	env.AwaitPrints(h, endpoints, "web ready [quarantine]")
}
