//go:build linux

package e2e

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// findNetwork returns the managers' view of a network.
func (env dockerEnv) findNetwork(ctx context.Context, name string) (overlay.NetworkRow, error) {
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
func (env dockerEnv) awaitNetworkUsers(network string, hosts ...*lab.Host) {
	env.t.Helper()
	var want []string
	for _, h := range hosts {
		want = append(want, h.Name())
	}
	env.waitFor(slowTimeout, fmt.Sprintf("network %s is used by %v", network, want), func(ctx context.Context) error {
		row, err := env.findNetwork(ctx, network)
		if got := slices.Sorted(maps.Values(docker.OtherUsers(row.Labels, ""))); err == nil && !slices.Equal(got, want) {
			err = fmt.Errorf("it is used by %v", got)
		}
		return err
	})
}

// shellFails runs a shell command, which must fail with an error that contains each of the phrases.
func (env dockerEnv) shellFails(h *lab.Host, command string, phrases ...string) {
	env.t.Helper()
	err := h.Run(env.t.Context(), "sh", "-c", command)
	if err == nil {
		env.t.Fatalf("%s succeeded", command)
	}
	for _, phrase := range phrases {
		if !strings.Contains(err.Error(), phrase) {
			env.t.Errorf("the error does not contain %q: %v", phrase, err)
		}
	}
}

func TestPruneKeepsNetworksThatOthersNeed(t *testing.T) {
	t.Parallel()
	env := startDockerCluster(t)
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.heddle(m, "network", "create", "permanent", "--subnet", "10.70.0.0/24")
	env.heddle(b, "network", "create", "local", "-d", "bridge")
	const create = "docker network create -d heddle --ipam-driver heddle "
	env.sh(a, create+"idle-of-a")
	env.sh(b, create+"stopped-on-a && "+create+"unused")
	env.awaitDockerNetworks(a, "idle-of-a", "permanent", "stopped-on-a", "unused")
	env.awaitDockerNetworks(b, "idle-of-a", "local", "permanent", "stopped-on-a", "unused")
	env.runContainer(a, "remote", "stopped-on-a")
	env.runContainer(b, "near", "permanent", "--ip", "10.70.0.77", "--network-alias", "nearby", "--mac-address", "02:00:00:00:00:77")
	env.docker(a, "stop", "remote")
	env.docker(b, "stop", "near")
	env.awaitNetworkUsers("stopped-on-a", a, b)

	env.docker(b, "network", "prune", "-f")
	env.awaitDockerNetworks(b, "idle-of-a", "local", "permanent", "stopped-on-a")
	env.awaitDockerNetworks(a, "idle-of-a", "permanent", "stopped-on-a")
	env.docker(a, "start", "remote")
	env.awaitShell(b, "docker start near") // heddle connects it to the restored network
	env.checkOutput(b, "docker exec near ip addr show eth0", "10.70.0.77/24", "02:00:00:00:00:77")
	env.awaitShell(m, "heddle resolve nearby --network permanent")

	// The network is removed when the last host that needs it prunes it.
	env.awaitNetworkUsers("stopped-on-a", a)
	env.sh(a, "docker rm -f remote && docker network prune -f")
	env.awaitDockerNetworks(a, "permanent")
	env.awaitDockerNetworks(b, "local", "permanent")
	env.heddle(b, "network", "rm", "local")
}

func TestChangedComposeNetwork(t *testing.T) {
	t.Parallel()
	env := startDockerCluster(t)
	a, b := env.Host(2), env.Host(3)
	const up, down = "docker compose -p shop -f /run/shop.yml up -d", "docker compose -p shop -f /run/shop.yml down"
	define := func(h *lab.Host, settings string) {
		env.writeFile(h, "/run/shop.yml", "services: {web: {image: busybox, pull_policy: never, stop_signal: SIGKILL, command: httpd -f -h /etc}}\n"+
			"networks: {default: {driver: heddle, "+settings+"}}\n")
	}
	define(a, "")
	define(b, "")
	env.sh(a, up)
	env.awaitDockerNetworks(b, "shop_default")
	env.sh(b, up)

	const hardened = `internal: true, driver_opts: {encrypted: ""}`
	define(a, hardened)
	for range 2 {
		env.shellFails(a, up, "internal: true instead of false", "encrypted: true instead of false")
	}
	env.shellFails(a, "docker start shop-web-1", "cannot be changed while it is in use")
	env.awaitShell(a, "heddle status | grep -F 'encrypted: true instead of false'")

	// The change applies once the other host has released the old network.
	env.awaitNetworkUsers("shop_default", b)
	env.sh(b, down)
	env.sh(a, up)
	if row, err := env.findNetwork(t.Context(), "shop_default"); err != nil || !row.Internal || !row.Encrypted {
		t.Fatalf("got network %+v, %v; want an internal and encrypted one", row, err)
	}
	define(b, hardened)
	env.awaitDockerNetworks(b, "shop_default")
	env.sh(b, up)
	env.awaitReplicas(b, "shop-web-1", "web", 2)

	// Labels can change while the network is in use.
	env.sh(a, down)
	env.awaitDockerNetworks(a, "shop_default")
	define(a, hardened+", labels: {tier: back}")
	env.sh(a, "docker compose -p shop -f /run/shop.yml create")
	env.awaitShell(a, "docker network inspect -f '{{.Options}} {{.Labels.tier}}' shop_default | grep 'heddle.id.* back'")
	env.sh(a, up)
	env.awaitReplicas(b, "shop-web-1", "web", 2)
}

func TestDockerOptions(t *testing.T) {
	t.Parallel()
	env := startDockerCluster(t, "--userland-proxy=true")
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.sh(a, "docker network create -d heddle --ipam-driver heddle -o com.docker.network.bridge.name=br-app -o com.docker.network.enable_ipv6=false -o com.docker.network.container_iface_prefix=net four")
	env.createSharedNetwork("six", "--ipv4=false", "--ipv6")
	env.awaitDockerNetworks(b, "four", "six")
	env.checkOutput(m, "heddle network inspect four", docker.LabelIgnoredOptions, "bridge.name")

	addr := env.runContainer(a, "db", "four", "--hostname", "dbhost", "--network", "six", "-p", "8104:80")
	env.docker(a, "exec", "db", "httpd", "-h", "/etc")
	for _, host := range []string{a.Addr().String(), "[" + a.Addr6().String() + "]"} {
		env.awaitShell(m, "curl -sSf -m 5 http://"+host+":8104/hostname")
	}
	env.runContainer(b, "client", "four")
	env.awaitResolves(b, "client", "dbhost", addr)
	env.docker(b, "exec", "client", "ip", "link", "show", "net0")

	const named = "docker run --rm --network name=four,driver-opt=com.docker.network.endpoint.ifname="
	env.sh(b, named+"lan0 "+dockerd.Busybox+" ip link show lan0")
	env.shellFails(b, named+"uplink "+dockerd.Busybox+" true", "use a name such as lan0")

	env.sh(a, "heddle network create fresh && docker network connect fresh db")
	env.sh(a, "docker network create -d heddle --ipam-driver heddle --subnet 0.0.0.0/26 small")
	env.checkOutput(a, "docker run --rm --network small "+dockerd.Busybox+" ip -4 addr show eth0", "/26")

	// A host port belongs to one container, whichever driver publishes it.
	env.docker(a, "network", "create", "dockers")
	const onBridge = "docker run --rm --network dockers -p 8104:80 " + dockerd.Busybox + " true"
	env.shellFails(a, onBridge, "address already in use")
	env.docker(a, "stop", "db")
	env.sh(a, onBridge)

	// Docker's bridge has the IPv4 route, and heddle the IPv6 one.
	env.runContainer(a, "mixed", "dockers", "-p", "8106:80")
	env.docker(a, "network", "connect", "six", "mixed")
	env.docker(a, "exec", "mixed", "httpd", "-h", "/etc")
	for _, host := range []string{a.Addr().String(), "[" + a.Addr6().String() + "]"} {
		env.awaitShell(m, "curl -sSf -m 5 http://"+host+":8106/hostname")
	}
	env.sh(a, "docker rm -f mixed && docker network rm dockers")
}
