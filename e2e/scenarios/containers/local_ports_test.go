//go:build linux

package containers

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

// A service's local port is refused to a container only if that would take it from a backend on the same
// host. A manager knows the service even without one.
func TestLocalPortBlocksOnlyBesideBackend(t *testing.T) {
	harness.Parallel(t)
	harness.NeedRoot(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1})
	env, m := hosts.StartEngines(hosts.Hosts()), hosts.Host(1)
	env.Sh(m, "heddle network create site && heddle network create other")
	env.AwaitDockerNetworks(m, "other", "site")

	env.RunContainer(m, "other", "other", "-p", "8080:80")
	env.Sh(m, "heddle service create web --network site --selector app=web -p published=8080,target=80,mode=local")
	env.Docker(m, "restart", "other")
	env.Docker(m, "stop", "other")

	env.RunContainer(m, "web1", "site", "--label", "app=web")
	env.AwaitPrints(m, "heddle service ps web", "web1")
	if _, err := env.Engines[m].Do(t.Context(), "start", "other"); err == nil || !strings.Contains(err.Error(), "in use by service web") {
		t.Errorf("starting another network's container beside a backend: got %v, want a refusal", err)
	}

	// Plain Compose gives a replica the port itself.
	env.RunContainer(m, "web2", "site", "--label", "app=web", "-p", "8080:80")
	env.Docker(m, "rm", "-f", "web1", "web2")
	env.Docker(m, "start", "other")
}
