//go:build linux

package e2e

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// startDockerPair returns a manager and a worker. Only the host with the given number runs dockerd.
func startDockerPair(t *testing.T, host int) dockerEnv {
	t.Helper()
	needDocker(t)
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 1})
	return env.startEngines([]*lab.Host{env.Host(host)})
}

// Containers report at their start whether they can ping another host, so that even a short
// time without the policy shows.
func TestComposeKeepsSettings(t *testing.T) {
	t.Parallel()
	for name, ipam := range map[string]string{"Docker's IPAM": "", "heddle's IPAM": "ipam: {driver: heddle}, "} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			testComposeKeepsSettings(t, ipam)
		})
	}
}

func testComposeKeepsSettings(t *testing.T, ipam string) {
	env := startDockerPair(t, 1)
	m, worker := env.Host(1), env.Host(2)
	const up, down = "docker compose -p shop -f /run/shop.yml up -d", "docker compose -p shop -f /run/shop.yml down"
	define := func(settings string) {
		probe := "ping -c 1 -W 1 " + worker.Addr().String() + " >/dev/null && echo open || echo closed; exec sleep 1000"
		env.writeFile(m, "/run/shop.yml", "services: {web: {image: busybox, pull_policy: never, stop_signal: SIGKILL, command: [sh, -c, '"+probe+"']}}\n"+
			"networks: {default: {"+ipam+"driver: heddle, "+settings+"}}\n")
	}
	firstPacket := func(step, want string) {
		t.Helper()
		env.awaitShell(m, "docker logs shop-web-1 | grep .")
		if got := strings.Fields(env.docker(m, "logs", "shop-web-1")); got[len(got)-1] != want {
			t.Fatalf("%s: the container's first packet found the network %s, want %s", step, got, want)
		}
	}

	define("")
	env.sh(m, up)
	firstPacket("without a policy", "open")
	env.sh(m, `echo 'mode = "enforce"' | heddle policy apply shop_default -`)

	env.sh(m, down+" && "+up)
	firstPacket("down and up", "closed")

	env.sh(m, down+" && docker system prune -f && heddle network prune -f")
	env.awaitDockerNetworks(m, "shop_default")
	env.sh(m, up)
	firstPacket("prune", "closed")

	define("driver_opts: {com.docker.network.driver.mtu: 1300}")
	env.sh(m, "docker rm -f shop-web-1 && "+up)
	firstPacket("changed option", "closed")
	env.checkOutput(m, "docker exec shop-web-1 ip link show eth0", "mtu 1300")

	env.heddle(m, "network", "update", "shop_default", "--multicast", "--multicast-rate", "77", "--subnet", "10.77.0.0/24", "--label", "team=a")
	define("driver_opts: {com.docker.network.driver.mtu: 1300}, labels: {tier: back}")
	env.sh(m, up)
	env.shellFails(m, "docker exec shop-web-1 ping -c 1 -W 1 "+worker.Addr().String())
	env.checkOutput(m, "heddle network inspect shop_default", `"enforce"`, `"MulticastRate": 77`, "10.77.0.0/24", `"team": "a"`, `"tier": "back"`)
	env.awaitShell(m, "heddle resolve web --network shop_default")

	// Only the policy can move to a new network.
	define("driver_opts: {com.docker.network.driver.mtu: 1350}")
	env.shellFails(m, up, "labels, multicast, subnets, policy", "heddle policy show shop_default")
	env.checkOutput(m, down+" && heddle network rm shop_default 2>&1", "the policy of network shop_default was removed")
}

func TestSecondNetworkKeepsEgressIP(t *testing.T) {
	t.Parallel()
	env := startDockerPair(t, 2)
	m, a := env.Host(1), env.Host(2)
	env.heddle(m, "network", "create", "shop", "--subnet", "10.81.0.0/24")
	env.heddle(m, "network", "create", "monitoring", "--subnet", "10.82.0.0/24")
	for _, workload := range []string{"early", "late", "explicit"} {
		env.attach(a, workload, "shop", "--tag", "billing")
	}
	routes := func(workload, via string) {
		t.Helper()
		env.checkOutput(a, "ip netns exec "+workload+" ip route get 192.0.2.1", "via "+via)
	}

	env.heddle(a, "network", "connect", "monitoring", "early")
	routes("early", "10.82.0.1")
	env.heddle(m, "egress", "create", "partner", "--network", "shop", "--tag", "billing", "--node", m.Name())
	routes("early", "10.81.0.1")
	env.heddle(a, "network", "connect", "monitoring", "late")
	routes("late", "10.81.0.1")

	env.checkOutput(a, "heddle network connect monitoring explicit --gw-priority 1 2>&1", "explicit bypasses egress IP partner")
	routes("explicit", "10.82.0.1")

	// Docker chooses its containers' default routes itself.
	env.awaitDockerNetworks(a, "monitoring", "shop")
	env.runContainer(a, "box", "name=shop,driver-opt=heddle.tags=billing")
	env.docker(a, "network", "connect", "monitoring", "box")
	env.awaitShell(m, "heddle egress ls | grep -F '"+a.Name()+"/box, "+a.Name()+"/explicit'")
	for _, command := range []string{"status", "doctor"} {
		env.checkOutput(a, "heddle "+command+" || true", "box bypasses egress IP partner", "explicit bypasses egress IP partner")
	}
}
