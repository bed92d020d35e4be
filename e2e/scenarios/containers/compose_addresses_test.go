//go:build linux

package containers

import (
	"fmt"
	"maps"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// twoTiers is a Compose file with a version, whose change recreates both services, and a network.
const twoTiers = `
x-tier: &tier {image: busybox, pull_policy: never, command: sleep 1000, stop_signal: SIGKILL, labels: {version: "%d"}}
services:
  db: {<<: *tier}
  web: {<<: *tier, depends_on: [db]}
networks:
  default: %s
`

func TestComposeAddresses(t *testing.T) {
	harness.Parallel(t)
	env := startDockerCluster(t)
	a, b := env.Host(2), env.Host(3)
	subtestEnv := func(t *testing.T) harness.DockerEnv { env := env; env.T = t; return env }

	// Docker's bridge passes the same steps, which shows that they ask for nothing more than it does.
	env.Docker(a, "network", "create", "on-bridge")
	env.CreateSharedNetwork("on-overlay")
	for _, network := range []string{"on-bridge", "on-overlay"} {
		t.Run("services keep their addresses "+network, func(t *testing.T) {
			checkAddressesAreKept(subtestEnv(t), a, network)
		})
	}

	t.Run("a small subnet", func(t *testing.T) {
		env := subtestEnv(t)
		// Of the 5 addresses, Docker's IPAM driver leaves 3 to other hosts.
		define := func(ipamDriver string) {
			network := "{driver: heddle, ipam: {driver: " + ipamDriver + ", config: [{subnet: 10.90.0.0/29}]}}"
			env.WriteFile(a, "/run/small.yml", fmt.Sprintf(twoTiers, 1, network))
			env.Compose(a, "small", "create")
			env.AwaitDockerNetworks(b, "on-overlay", "small_default")
		}
		define("default")
		for i := range 3 {
			env.RunContainer(b, fmt.Sprint("c", i), "small_default")
		}
		shellFails(env, b, "docker run --rm --network small_default busybox true",
			"no address left in its IP range 10.90.0.4/30", "ipam: {driver: heddle}")

		env.Docker(b, "rm", "-f", "c0", "c1", "c2")
		awaitNetworkUsers(env, "small_default", a)
		env.Compose(a, "small", "down")
		env.AwaitDockerNetworks(b, "on-overlay")
		define("heddle")
		for i := range 5 {
			env.RunContainer(b, fmt.Sprint("c", i), "small_default")
		}
	})
}

// checkAddressesAreKept updates, stops and starts a project that is named after its network.
func checkAddressesAreKept(env harness.DockerEnv, h *lab.Host, network string) {
	deploy := func(version int) {
		env.WriteFile(h, "/run/"+network+".yml", fmt.Sprintf(twoTiers, version, "{external: true, name: "+network+"}"))
		env.Compose(h, network, "up", "-d")
	}
	addresses := func() map[string]netip.Addr {
		return map[string]netip.Addr{
			"db":  env.ContainerAddr(h, network+"-db-1", network),
			"web": env.ContainerAddr(h, network+"-web-1", network),
		}
	}

	deploy(1)
	want := addresses()
	expectSame := func(when string) {
		if got := addresses(); !maps.Equal(got, want) || !got["db"].IsValid() {
			env.T.Errorf("after %s, the addresses are %v, want %v", when, got, want)
		}
	}

	deploy(2)
	expectSame("an update of both services")

	env.Compose(h, network, "stop")
	env.Must(h.KillDaemon())
	env.Must(h.StartDaemon())
	env.Compose(h, network, "start")
	expectSame("a stop, a crash of the daemon and a start")

	env.Compose(h, network, "down")
	deploy(3)
	expectSame("down and up")
}
