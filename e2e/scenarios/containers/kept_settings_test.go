//go:build linux

package containers

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// startDockerPair returns a manager and a worker. Only the host with the given number runs dockerd.
func startDockerPair(t *testing.T, host int) harness.DockerEnv {
	t.Helper()
	harness.NeedDocker(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	return env.StartEngines([]*lab.Host{env.Host(host)})
}

// Containers report at their start whether they can ping another host, so that even a short
// time without the policy shows.
//
//heddle:tier ci engines
func TestComposeKeepsSettings(t *testing.T) {
	harness.Parallel(t)
	for name, ipam := range map[string]string{"Docker's IPAM": "", "heddle's IPAM": "ipam: {driver: heddle}, "} {
		t.Run(name, func(t *testing.T) {
			harness.Parallel(t)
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
		env.WriteFile(m, "/run/shop.yml", "services: {web: {image: busybox, pull_policy: never, stop_signal: SIGKILL, command: [sh, -c, '"+probe+"']}}\n"+
			"networks: {default: {"+ipam+"driver: heddle, "+settings+"}}\n")
	}
	firstPacket := func(step, want string) {
		t.Helper()
		env.AwaitShell(m, "docker logs shop-web-1 | grep .")
		if got := strings.Fields(env.Docker(m, "logs", "shop-web-1")); got[len(got)-1] != want {
			t.Fatalf("%s: the container's first packet found the network %s, want %s", step, got, want)
		}
	}

	define("")
	env.Sh(m, up)
	firstPacket("without a policy", "open")
	env.Sh(m, `echo 'mode = "enforce"' | heddle policy apply shop_default -`)

	env.Sh(m, down+" && "+up)
	firstPacket("down and up", "closed")

	env.Sh(m, down+" && docker system prune -f && heddle network prune -f")
	env.AwaitDockerNetworks(m, "shop_default")
	env.Sh(m, up)
	firstPacket("prune", "closed")

	define("driver_opts: {com.docker.network.driver.mtu: 1300}")
	env.Sh(m, "docker rm -f shop-web-1 && "+up)
	firstPacket("changed option", "closed")
	env.CheckOutput(m, "docker exec shop-web-1 ip link show eth0", "mtu 1300")

	env.Heddle(m, "network", "update", "shop_default", "--multicast", "--multicast-rate", "77", "--subnet", "10.77.0.0/24", "--label", "team=a")
	define("driver_opts: {com.docker.network.driver.mtu: 1300}, labels: {tier: back}")
	env.Sh(m, up)
	shellFails(env, m, "docker exec shop-web-1 ping -c 1 -W 1 "+worker.Addr().String())
	env.CheckOutput(m, "heddle network inspect shop_default", `"enforce"`, `"MulticastRate": 77`, "10.77.0.0/24", `"team": "a"`, `"tier": "back"`)
	env.AwaitShell(m, "heddle resolve web --network shop_default")

	// Only the policy can move to a new network.
	define("driver_opts: {com.docker.network.driver.mtu: 1350}")
	shellFails(env, m, up, "labels, multicast, subnets, policy", "heddle policy show shop_default")
	env.CheckOutput(m, down+" && heddle network rm shop_default 2>&1", "the policy of network shop_default was removed")
}

func TestSecondNetworkKeepsEgressIP(t *testing.T) {
	harness.Parallel(t)
	env := startDockerPair(t, 2)
	m, a := env.Host(1), env.Host(2)
	env.Heddle(m, "network", "create", "shop", "--subnet", "10.81.0.0/24")
	env.Heddle(m, "network", "create", "monitoring", "--subnet", "10.82.0.0/24")
	for _, workload := range []string{"early", "late", "explicit"} {
		env.Attach(a, workload, "shop", "--tag", "billing")
	}
	routes := func(workload, via string) {
		t.Helper()
		env.CheckOutput(a, "ip netns exec "+workload+" ip route get 192.0.2.1", "via "+via)
	}

	env.Heddle(a, "network", "connect", "monitoring", "early")
	routes("early", "10.82.0.1")
	env.Heddle(m, "egress", "create", "partner", "--network", "shop", "--tag", "billing", "--node", m.Name())
	routes("early", "10.81.0.1")
	env.Heddle(a, "network", "connect", "monitoring", "late")
	routes("late", "10.81.0.1")

	env.CheckOutput(a, "heddle network connect monitoring explicit --gw-priority 1 2>&1", "explicit bypasses egress IP partner")
	routes("explicit", "10.82.0.1")

	// Docker chooses its containers' default routes itself.
	env.AwaitDockerNetworks(a, "monitoring", "shop")
	env.RunContainer(a, "box", "name=shop,driver-opt=heddle.tags=billing")
	env.Docker(a, "network", "connect", "monitoring", "box")
	env.AwaitShell(m, "heddle egress ls | grep -F '"+a.Name()+"/box, "+a.Name()+"/explicit'")
	for _, command := range []string{"status", "doctor"} {
		env.CheckOutput(a, "heddle "+command+" || true", "box bypasses egress IP partner", "explicit bypasses egress IP partner")
	}
}
