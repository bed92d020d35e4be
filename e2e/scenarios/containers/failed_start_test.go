//go:build linux

package containers

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

const runningContainers = "docker ps --format '{{.Names}}' | sort | xargs"

// refuseRestarts pauses a node, so that its containers stay down after a restart.
func refuseRestarts(env harness.DockerEnv, h *lab.Host, containers ...string) {
	env.T.Helper()
	env.Heddle(h, "node", "update", "--availability", "pause", h.Name())
	for _, name := range containers {
		env.CheckOutput(h, "docker restart -t 0 "+name, "does not accept new endpoints")
	}
}

// A start that has failed for a lasting cause is the user's to repeat, who may have given up on it.
//
//heddle:tier ci engines
func TestLastingFailureStaysDown(t *testing.T) {
	harness.Parallel(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1})
	env, h := hosts.StartEngines(hosts.Hosts()), hosts.Host(1)
	env.CreateSharedNetwork("tiny", "--subnet", "10.71.0.0/29")
	env.CreateSharedNetwork("app")
	env.Sh(h, "for i in 1 2 3 4 5; do heddle attach filler$i --network tiny || exit; done")
	env.WriteFile(h, "/run/compose.yaml", `name: shop
services:
  web: {image: busybox, command: sleep 1000, restart: always, networks: [tiny]}
networks:
  tiny: {external: true}
`)

	env.CheckOutput(h, "docker compose -f /run/compose.yaml up -d", "no IPv4 address left")
	env.Sh(h, "docker compose -f /run/compose.yaml stop")
	env.AwaitPrints(h, "heddle status", "start-failed", "container shop-web-1", "no IPv4 address left")
	for _, f := range env.Doctor(h).Findings {
		if f.Name == "container engine" {
			t.Errorf("heddle has only refused the start, but doctor finds %+v", f)
		}
	}
	env.Heddle(h, "detach", "filler1", "--grace", "0")

	// An activation starts whatever heddle would start, oldest first.
	env.RunContainer(h, "witness", "app", "--restart", "always")
	refuseRestarts(env, h, "witness")
	env.Heddle(h, "node", "activate")
	if running := env.Stdout(h, runningContainers); running != "witness" {
		t.Fatalf("the running containers are %q, want only witness", running)
	}

	env.Sh(h, "docker compose -f /run/compose.yaml start")
	env.AwaitShell(h, "! heddle status | grep start-failed >&2")
}

// Docker records the error of a missing device as the container's, but not that of a missing mount.
//
//heddle:tier ci engines
func TestFailedRestartIsReported(t *testing.T) {
	harness.Parallel(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1})
	env, h := hosts.StartEngines(hosts.Hosts()), hosts.Host(1)
	env.CreateSharedNetwork("app")
	const create = "mkdir -p /run/volume && mknod /run/sensor c 1 3"
	env.Sh(h, create)
	env.RunContainer(h, "device", "app", "--restart", "always", "--device", "/run/sensor:/dev/sensor")
	env.RunContainer(h, "mount", "app", "--restart", "always", "--mount", "type=bind,src=/run/volume,dst=/data")
	env.RunContainer(h, "web", "app", "--restart", "always")

	refuseRestarts(env, h, "device", "mount", "web")
	env.Sh(h, "rm -r /run/sensor /run/volume")
	env.Heddle(h, "node", "update", "--availability", "active", h.Name())
	causes := []string{"container device", "/run/sensor", "container mount", "/run/volume"}
	env.AwaitPrints(h, "heddle status", append(causes, "docker start mount")...)
	env.CheckOutput(h, "heddle node activate --timeout 2s", causes...)
	env.AwaitFinding(h, "container engine", "problem", "/run/sensor")
	env.AwaitFinding(h, "container engine", "problem", "/run/volume")
	if out := env.Stdout(h, "heddle doctor; echo exit $?"); !strings.HasSuffix(out, "exit 1") {
		t.Errorf("doctor has passed: %s", out)
	}
	env.AwaitPrints(h, runningContainers, "web")

	env.Sh(h, create)
	env.AwaitShell(h, `test "$(`+runningContainers+`)" = "device mount web"`)
	env.AwaitShell(h, "heddle doctor >&2 && ! heddle status | grep start-failed >&2")
}

// A parent interface and an IPAM plugin come up after Docker has started its containers.
//
//heddle:tier ci engines
func TestLateResourcesAtBoot(t *testing.T) {
	harness.Parallel(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1})
	env, h := hosts.StartEngines(hosts.Hosts()), hosts.Host(1)
	const socket = "/run/docker/plugins/lender.sock"
	provide := func() *lab.Process {
		env.Sh(h, "ip link add late0 up type veth peer name late1 && ip link set late1 up")
		plugin, err := h.Start(lab.Command{Args: probe.Args("driver", socket)})
		env.Must(err)
		t.Cleanup(func() { _ = plugin.Kill() })
		env.AwaitShell(h, "test -S "+socket)
		return plugin
	}
	plugin := provide()
	env.Heddle(h, "network", "create", "lan", "-d", "macvlan", "-o", "parent=late0", "--subnet", "10.72.0.0/24")
	env.Heddle(h, "network", "create", "lent", "-d", "bridge", "--ipam-driver", "lender", "--subnet", "10.99.0.0/24")
	env.AwaitDockerNetworks(h, "lan", "lent")
	env.RunContainer(h, "stopped", "lan", "--restart", "unless-stopped")
	env.Docker(h, "stop", "stopped")
	env.RunContainer(h, "camera", "name=lan,alias=door", "--restart", "always")
	env.RunContainer(h, "tenant", "lent", "--restart", "always")
	env.Sh(h, "docker run -d --name sidecar --network container:camera --restart always busybox sleep 1000")

	env.Must(plugin.Kill())
	env.Sh(h, "ip link del late0 && rm "+socket)
	env.CyclePower(h)
	env.AwaitPrints(h, "heddle status", "container camera", "container tenant")
	env.Sh(h, "heddle node activate")
	env.RestartDaemon(h)
	env.AwaitPrints(h, "heddle status", "container camera", "container tenant")
	for _, f := range env.Doctor(h).Findings {
		if f.Name == "container engine" {
			t.Errorf("the starts were Docker's, but doctor finds %+v", f)
		}
	}

	provide()
	env.AwaitShell(h, `test "$(`+runningContainers+`)" = "camera sidecar tenant"`)
	env.AwaitPrints(h, allEndpoints, "camera lan ready", "door", "tenant lent ready")
	env.Sh(h, "docker rm -f sidecar camera tenant stopped && heddle network rm lan lent")
}

// A locked manager knows none of its networks, but that ends with `heddle unlock`.
//
//heddle:tier ci
func TestContainersReturnAfterUnlock(t *testing.T) {
	harness.Parallel(t)
	hosts := harness.StartHosts(t, cluster.Config{Managers: 1})
	h := hosts.Host(1)
	key := harness.UnlockKey(hosts.Heddle(h, "init", "--autolock", "--advertise-addr", h.Addr().String()))
	env := hosts.StartEngines(hosts.Hosts())
	env.CreateSharedNetwork("app")
	env.Docker(h, "network", "create", "-d", "heddle", "--subnet", "10.99.0.0/24", "own")
	env.Heddle(h, "network", "create", "lan", "-d", "bridge")
	env.AwaitDockerNetworks(h, "app", "lan", "own")
	env.RunContainer(h, "web", "app", "--restart", "always")
	env.RunContainer(h, "db", "own", "--restart", "always")
	env.RunContainer(h, "local", "lan", "--restart", "always")
	env.Sh(h, "docker run -d --name sidecar --network container:web --restart always busybox sleep 1000")

	env.CyclePower(h)
	env.AwaitPrints(h, "docker inspect -f '{{.State.Error}}' web", "heddle unlock")
	for _, command := range []string{"network inspect lan", "network rm lan", "network update lan --label a=b", "network create new -d bridge", "attach job --network none"} {
		env.HeddleFails(h, 1, []string{"locked"}, strings.Fields(command)...)
	}

	env.Sh(h, "echo "+key+" | heddle unlock")
	env.AwaitPrints(h, runningContainers, "db local sidecar web")
	env.Sh(h, "docker rm -f local")
	env.Heddle(h, "network", "rm", "lan")
}

// Docker 29 would forget the network if the node's removal showed only in the join.
//
//heddle:tier ci
func TestRemovedNodeKeepsContainersNetworks(t *testing.T) {
	harness.Parallel(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	env, manager, h := hosts.StartEngines(hosts.Workers()), hosts.Host(1), hosts.Host(2)
	env.CreateSharedNetwork("app")
	env.RunContainer(h, "web", "app", "--restart", "always")

	env.Heddle(manager, "node", "rm", "--force", h.Name())
	env.AwaitPrints(h, "heddle status", "node-excluded")
	env.CheckOutput(h, "docker restart -t 0 web", "was removed from the cluster")
	env.AwaitPrints(h, "heddle status", "start-failed", "docker start web")
	env.CheckOutput(h, networksOf+"web", "exited app;")
	env.Sh(h, "docker rm web && heddle leave --force")
}
