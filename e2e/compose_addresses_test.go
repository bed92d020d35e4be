//go:build linux

package e2e

import (
	"fmt"
	"maps"
	"net/netip"
	"testing"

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
	t.Parallel()
	env := startDockerCluster(t)
	a, b := env.Host(2), env.Host(3)
	subtestEnv := func(t *testing.T) dockerEnv { env := env; env.t = t; return env }

	// Docker's bridge passes the same steps, which shows that they ask for nothing more than it does.
	env.docker(a, "network", "create", "on-bridge")
	env.createSharedNetwork("on-overlay")
	for _, network := range []string{"on-bridge", "on-overlay"} {
		t.Run("services keep their addresses "+network, func(t *testing.T) {
			subtestEnv(t).checkAddressesAreKept(a, network)
		})
	}

	t.Run("a small subnet", func(t *testing.T) {
		env := subtestEnv(t)
		// Of the 5 addresses, Docker's IPAM driver leaves 3 to other hosts.
		define := func(ipamDriver string) {
			network := "{driver: heddle, ipam: {driver: " + ipamDriver + ", config: [{subnet: 10.90.0.0/29}]}}"
			env.writeFile(a, "/run/small.yml", fmt.Sprintf(twoTiers, 1, network))
			env.compose(a, "small", "create")
			env.awaitDockerNetworks(b, "on-overlay", "small_default")
		}
		define("default")
		for i := range 3 {
			env.runContainer(b, fmt.Sprint("c", i), "small_default")
		}
		env.shellFails(b, "docker run --rm --network small_default busybox true",
			"no address left in its IP range 10.90.0.4/30", "ipam: {driver: heddle}")

		env.docker(b, "rm", "-f", "c0", "c1", "c2")
		env.awaitNetworkUsers("small_default", a)
		env.compose(a, "small", "down")
		env.awaitDockerNetworks(b, "on-overlay")
		define("heddle")
		for i := range 5 {
			env.runContainer(b, fmt.Sprint("c", i), "small_default")
		}
	})
}

// checkAddressesAreKept updates, stops and starts a project that is named after its network.
func (env dockerEnv) checkAddressesAreKept(h *lab.Host, network string) {
	deploy := func(version int) {
		env.writeFile(h, "/run/"+network+".yml", fmt.Sprintf(twoTiers, version, "{external: true, name: "+network+"}"))
		env.compose(h, network, "up", "-d")
	}
	addresses := func() map[string]netip.Addr {
		return map[string]netip.Addr{
			"db":  env.containerAddr(h, network+"-db-1", network),
			"web": env.containerAddr(h, network+"-web-1", network),
		}
	}

	deploy(1)
	want := addresses()
	expectSame := func(when string) {
		if got := addresses(); !maps.Equal(got, want) || !got["db"].IsValid() {
			env.t.Errorf("after %s, the addresses are %v, want %v", when, got, want)
		}
	}

	deploy(2)
	expectSame("an update of both services")

	env.compose(h, network, "stop")
	env.must(h.KillDaemon())
	env.must(h.StartDaemon())
	env.compose(h, network, "start")
	expectSame("a stop, a crash of the daemon and a start")

	env.compose(h, network, "down")
	deploy(3)
	expectSame("down and up")
}
