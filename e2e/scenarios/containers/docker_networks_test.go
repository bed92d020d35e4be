//go:build linux

package containers

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// findNetwork returns the managers' view of a network.
func findNetwork(ctx context.Context, env harness.DockerEnv, name string) (overlay.NetworkRow, error) {
	var rows []overlay.NetworkRow
	err := env.JSON(ctx, env.Host(1), &rows, "network", "ls", "--format", "json")
	for _, row := range rows {
		if row.Name == name {
			return row, nil
		}
	}
	return overlay.NetworkRow{}, fmt.Errorf("network %s not found (%v)", name, err)
}

// awaitNetworkUsers waits until exactly these hosts have recorded that their Docker needs a
// network.
func awaitNetworkUsers(env harness.DockerEnv, network string, hosts ...*lab.Host) {
	env.T.Helper()
	var want []string
	for _, h := range hosts {
		want = append(want, h.Name())
	}
	env.WaitFor(harness.SlowTimeout, fmt.Sprintf("network %s is used by %v", network, want), func(ctx context.Context) error {
		row, err := findNetwork(ctx, env, network)
		if got := slices.Sorted(maps.Values(docker.OtherUsers(row.Labels, ""))); err == nil && !slices.Equal(got, want) {
			err = fmt.Errorf("it is used by %v", got)
		}
		return err
	})
}

// shellFails runs a shell command, which must fail with an error that contains each of the phrases.
func shellFails(env harness.DockerEnv, h *lab.Host, command string, phrases ...string) {
	env.T.Helper()
	err := h.Run(env.T.Context(), "sh", "-c", command)
	if err == nil {
		env.T.Fatalf("%s succeeded", command)
	}
	for _, phrase := range phrases {
		if !strings.Contains(err.Error(), phrase) {
			env.T.Errorf("the error does not contain %q: %v", phrase, err)
		}
	}
}

func TestPruneKeepsNetworksThatOthersNeed(t *testing.T) {
	harness.Parallel(t)
	env := startDockerCluster(t)
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.Heddle(m, "network", "create", "permanent", "--subnet", "10.70.0.0/24")
	env.Heddle(b, "network", "create", "local", "-d", "bridge")
	const create = "docker network create -d heddle --ipam-driver heddle "
	env.Sh(a, create+"idle-of-a")
	env.Sh(b, create+"stopped-on-a && "+create+"unused")
	env.AwaitDockerNetworks(a, "idle-of-a", "permanent", "stopped-on-a", "unused")
	env.AwaitDockerNetworks(b, "idle-of-a", "local", "permanent", "stopped-on-a", "unused")
	env.RunContainer(a, "remote", "stopped-on-a")
	env.RunContainer(b, "near", "permanent", "--ip", "10.70.0.77", "--network-alias", "nearby", "--mac-address", "02:00:00:00:00:77")
	env.Docker(a, "stop", "remote")
	env.Docker(b, "stop", "near")
	awaitNetworkUsers(env, "stopped-on-a", a, b)

	env.Docker(b, "network", "prune", "-f")
	env.AwaitDockerNetworks(b, "idle-of-a", "local", "permanent", "stopped-on-a")
	env.AwaitDockerNetworks(a, "idle-of-a", "permanent", "stopped-on-a")
	env.Docker(a, "start", "remote")
	env.AwaitShell(b, "docker start near") // heddle connects it to the restored network
	env.CheckOutput(b, "docker exec near ip addr show eth0", "10.70.0.77/24", "02:00:00:00:00:77")
	env.AwaitShell(m, "heddle resolve nearby --network permanent")

	// The network is removed when the last host that needs it prunes it.
	awaitNetworkUsers(env, "stopped-on-a", a)
	env.Sh(a, "docker rm -f remote && docker network prune -f")
	env.AwaitDockerNetworks(a, "permanent")
	env.AwaitDockerNetworks(b, "local", "permanent")
	env.Heddle(b, "network", "rm", "local")
}

func TestChangedComposeNetwork(t *testing.T) {
	harness.Parallel(t)
	env := startDockerCluster(t)
	a, b := env.Host(2), env.Host(3)
	const up, down = "docker compose -p shop -f /run/shop.yml up -d", "docker compose -p shop -f /run/shop.yml down"
	define := func(h *lab.Host, settings string) {
		env.WriteFile(h, "/run/shop.yml", "services: {web: {image: busybox, pull_policy: never, stop_signal: SIGKILL, command: httpd -f -h /etc}}\n"+
			"networks: {default: {driver: heddle, "+settings+"}}\n")
	}
	define(a, "")
	define(b, "")
	env.Sh(a, up)
	env.AwaitDockerNetworks(b, "shop_default")
	env.Sh(b, up)

	const hardened = `internal: true, driver_opts: {encrypted: ""}`
	define(a, hardened)
	for range 2 {
		shellFails(env, a, up, "internal: true instead of false", "encrypted: true instead of false")
	}
	shellFails(env, a, "docker start shop-web-1", "cannot be changed while it is in use")
	env.AwaitShell(a, "heddle status | grep -F 'encrypted: true instead of false'")

	// The change applies once the other host has released the old network.
	awaitNetworkUsers(env, "shop_default", b)
	env.Sh(b, down)
	env.Sh(a, up)
	if row, err := findNetwork(t.Context(), env, "shop_default"); err != nil || !row.Internal || !row.Encrypted {
		t.Fatalf("got network %+v, %v; want an internal and encrypted one", row, err)
	}
	define(b, hardened)
	env.AwaitDockerNetworks(b, "shop_default")
	env.Sh(b, up)
	awaitReplicas(env, b, "shop-web-1", "web", 2)

	// Labels can change while the network is in use.
	env.Sh(a, down)
	env.AwaitDockerNetworks(a, "shop_default")
	define(a, hardened+", labels: {tier: back}")
	env.Sh(a, "docker compose -p shop -f /run/shop.yml create")
	env.AwaitShell(a, "docker network inspect -f '{{.Options}} {{.Labels.tier}}' shop_default | grep 'heddle.id.* back'")
	env.Sh(a, up)
	awaitReplicas(env, b, "shop-web-1", "web", 2)
}

func TestDockerOptions(t *testing.T) {
	harness.Parallel(t)
	env := startDockerCluster(t, "--userland-proxy=true")
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.Sh(a, "docker network create -d heddle --ipam-driver heddle -o com.docker.network.bridge.name=br-app -o com.docker.network.enable_ipv6=false -o com.docker.network.container_iface_prefix=net four")
	env.CreateSharedNetwork("six", "--ipv4=false", "--ipv6")
	env.AwaitDockerNetworks(b, "four", "six")
	env.CheckOutput(m, "heddle network inspect four", docker.LabelIgnoredOptions, "bridge.name")

	addr := env.RunContainer(a, "db", "four", "--hostname", "dbhost", "--network", "six", "-p", "8104:80")
	env.Docker(a, "exec", "db", "httpd", "-h", "/etc")
	for _, host := range []string{a.Addr().String(), "[" + a.Addr6().String() + "]"} {
		env.AwaitShell(m, "curl -sSf -m 5 http://"+host+":8104/hostname")
	}
	env.RunContainer(b, "client", "four")
	awaitResolves(env, b, "client", "dbhost", addr)
	env.Docker(b, "exec", "client", "ip", "link", "show", "net0")

	const named = "docker run --rm --network name=four,driver-opt=com.docker.network.endpoint.ifname="
	env.Sh(b, named+"lan0 "+dockerd.Busybox+" ip link show lan0")
	shellFails(env, b, named+"uplink "+dockerd.Busybox+" true", "use a name such as lan0")

	env.Sh(a, "heddle network create fresh && docker network connect fresh db")
	env.Sh(a, "docker network create -d heddle --ipam-driver heddle --subnet 0.0.0.0/26 small")
	env.CheckOutput(a, "docker run --rm --network small "+dockerd.Busybox+" ip -4 addr show eth0", "/26")

	// A host port belongs to one container, whichever driver publishes it.
	env.Docker(a, "network", "create", "dockers")
	const onBridge = "docker run --rm --network dockers -p 8104:80 " + dockerd.Busybox + " true"
	shellFails(env, a, onBridge, "address already in use")
	env.Docker(a, "stop", "db")
	env.Sh(a, onBridge)

	// Docker's bridge has the IPv4 route, and heddle the IPv6 one.
	env.RunContainer(a, "mixed", "dockers", "-p", "8106:80")
	env.Docker(a, "network", "connect", "six", "mixed")
	env.Docker(a, "exec", "mixed", "httpd", "-h", "/etc")
	for _, host := range []string{a.Addr().String(), "[" + a.Addr6().String() + "]"} {
		env.AwaitShell(m, "curl -sSf -m 5 http://"+host+":8106/hostname")
	}
	env.Sh(a, "docker rm -f mixed && docker network rm dockers")
}
