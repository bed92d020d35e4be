//go:build linux

package containers

import (
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// Recent kernels refuse some rules in the namespaces of containers with userns-remap.
func TestNamesWithUserNamespaces(t *testing.T) {
	harness.Parallel(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := hosts.Host(1)
	hosts.Sh(h, "printf '%s:200000:65536\\n' nobody nogroup | tee /etc/subuid >/etc/subgid; chmod o+x /var/lib/heddle")
	hosts.Sh(h, "heddle network create app && heddle service create store --network app --port 80")
	env := hosts.StartEngines(hosts.Hosts(), "--userns-remap=nobody:nogroup")
	env.AwaitDockerNetworks(h, "app")

	env.Docker(h, "run", "-d", "--name", "server", "--network", "app", "--label", "heddle.service=store", dockerd.Busybox, "httpd", "-f", "-h", "/etc")
	env.RunContainer(h, "remapped", "app")
	env.RunContainer(h, "plain", "app", "--userns", "host")
	env.CheckOutput(h, "docker exec remapped cat /proc/self/uid_map", "200000")
	env.AwaitShell(h, "for c in remapped plain; do docker exec $c wget -q -O - http://store/hostname; done")
	status := env.Stdout(h, "heddle doctor --format json || true")

	env.StopDaemons(h)
	env.Must(h.DropStoredFDs(t.Context()))
	env.Docker(h, "exec", "plain", "ping", "-c", "1", "server")
	_, err := env.Engines[h].Do(t.Context(), "exec", "remapped", "ping", "-c", "1", "server")
	if isReported := strings.Contains(status, "no-dns-fallback"); isReported != (err != nil) || strings.Contains(status, "dns-setup") {
		t.Errorf("without the daemon, the lookup's error is %v, but doctor has reported:\n%s", err, status)
	}
	env.StartDaemons(h)
	env.AwaitShell(h, "docker exec remapped wget -q -O - http://store/hostname")
}

// A project's bridge sorts before the heddle network, so its addresses answer.
func TestBridgeNamesStayCurrent(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := hosts.Host(1)
	hosts.SetUpLookups(h)
	env := hosts.StartEngines([]*lab.Host{h})
	env.AwaitDockerNetworks(h, "proxy")
	env.Docker(h, "network", "create", "blog", "--subnet", "172.30.0.0/24")
	env.RunContainer(h, "app", "blog", "--network=proxy", "--volume=/run/lookup:/lookup")
	const app = "docker exec app"

	for _, name := range []string{"api1", "api2"} {
		env.RunContainer(h, name, "name=blog,alias=api", "--network=name=proxy,alias=api")
	}
	first, second := env.ContainerAddr(h, "api1", "blog"), env.ContainerAddr(h, "api2", "blog")
	env.CheckLookup(h, app, "api", first, second)
	env.Heddle(h, "endpoint", "drain", "api1")
	env.CheckLookup(h, app, "api", second)
	env.CheckLookup(h, app, "api1", first)
	env.Docker(h, "stop", "api2")
	env.CheckLookup(h, app, "api", first)

	// A client that asks all the time keeps its answer in the cache.
	env.Docker(h, "exec", "-d", "app", "sh", "-c", "while usleep 20000; do /lookup/musl cache; /lookup/glibc cache; done")
	for i := range 4 {
		env.CheckLookup(h, app, "cache", env.RunContainer(h, "cache", "blog", "--ip", fmt.Sprint("172.30.0.10", i)))
		env.Docker(h, "rm", "-f", "cache")
		env.CheckLookup(h, app, "cache", harness.WildcardAddr)
	}
}
