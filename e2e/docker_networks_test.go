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

// networkRow returns the managers' view of a network.
func (w engines) networkRow(ctx context.Context, name string) (overlay.NetworkRow, error) {
	var rows []overlay.NetworkRow
	err := w.JSON(ctx, w.Host(1), &rows, "network", "ls", "--format", "json")
	for _, row := range rows {
		if row.Name == name {
			return row, nil
		}
	}
	return overlay.NetworkRow{}, fmt.Errorf("network %s not found (%v)", name, err)
}

// usedBy waits until exactly these hosts have recorded that their Docker needs a network.
func (w engines) usedBy(network string, hosts ...*lab.Host) {
	w.t.Helper()
	var want []string
	for _, h := range hosts {
		want = append(want, h.Name())
	}
	w.soon(patience, fmt.Sprintf("network %s is used by %v", network, want), func(ctx context.Context) error {
		row, err := w.networkRow(ctx, network)
		if got := slices.Sorted(maps.Values(docker.OtherUsers(row.Labels, ""))); err == nil && !slices.Equal(got, want) {
			err = fmt.Errorf("it is used by %v", got)
		}
		return err
	})
}

// fails runs a shell command, which must fail with an error that contains each of the phrases.
func (w engines) fails(h *lab.Host, command string, phrases ...string) {
	w.t.Helper()
	err := h.Run(w.t.Context(), "sh", "-c", command)
	if err == nil {
		w.t.Fatalf("%s succeeded", command)
	}
	for _, phrase := range phrases {
		if !strings.Contains(err.Error(), phrase) {
			w.t.Errorf("the error does not contain %q: %v", phrase, err)
		}
	}
}

func TestPruneKeepsNetworksThatOthersNeed(t *testing.T) {
	t.Parallel()
	w := docked(t)
	m, a, b := w.Host(1), w.Host(2), w.Host(3)
	w.ok(m, "network", "create", "permanent", "--subnet", "10.70.0.0/24")
	w.ok(b, "network", "create", "local", "-d", "bridge")
	const create = "docker network create -d heddle --ipam-driver heddle "
	w.sh(a, create+"idle-of-a")
	w.sh(b, create+"stopped-on-a && "+create+"unused")
	w.has(a, "idle-of-a", "permanent", "stopped-on-a", "unused")
	w.has(b, "idle-of-a", "local", "permanent", "stopped-on-a", "unused")
	w.runs(a, "remote", "stopped-on-a")
	w.runs(b, "near", "permanent", "--ip", "10.70.0.77", "--network-alias", "nearby", "--mac-address", "02:00:00:00:00:77")
	w.docker(a, "stop", "remote")
	w.docker(b, "stop", "near")
	w.usedBy("stopped-on-a", a, b)

	w.docker(b, "network", "prune", "-f")
	w.has(b, "idle-of-a", "local", "permanent", "stopped-on-a")
	w.has(a, "idle-of-a", "permanent", "stopped-on-a")
	w.docker(a, "start", "remote")
	w.awaitShell(b, "docker start near") // heddle connects it to the restored network
	w.prints(b, "docker exec near ip addr show eth0", "10.70.0.77/24", "02:00:00:00:00:77")
	w.awaitShell(m, "heddle resolve nearby --network permanent")

	// The network is removed when the last host that needs it prunes it.
	w.usedBy("stopped-on-a", a)
	w.sh(a, "docker rm -f remote && docker network prune -f")
	w.has(a, "permanent")
	w.has(b, "local", "permanent")
	w.ok(b, "network", "rm", "local")
}

func TestChangedComposeNetwork(t *testing.T) {
	t.Parallel()
	w := docked(t)
	a, b := w.Host(2), w.Host(3)
	const up, down = "docker compose -p shop -f /run/shop.yml up -d", "docker compose -p shop -f /run/shop.yml down"
	define := func(h *lab.Host, settings string) {
		w.put(h, "/run/shop.yml", "services: {web: {image: busybox, pull_policy: never, stop_signal: SIGKILL, command: httpd -f -h /etc}}\n"+
			"networks: {default: {driver: heddle, "+settings+"}}\n")
	}
	define(a, "")
	define(b, "")
	w.sh(a, up)
	w.has(b, "shop_default")
	w.sh(b, up)

	const hardened = `internal: true, driver_opts: {encrypted: ""}`
	define(a, hardened)
	for range 2 {
		w.fails(a, up, "internal: true instead of false", "encrypted: true instead of false")
	}
	w.fails(a, "docker start shop-web-1", "cannot be changed while it is in use")
	w.awaitShell(a, "heddle status | grep -F 'encrypted: true instead of false'")

	// The change applies once the other host has released the old network.
	w.usedBy("shop_default", b)
	w.sh(b, down)
	w.sh(a, up)
	if row, err := w.networkRow(t.Context(), "shop_default"); err != nil || !row.Internal || !row.Encrypted {
		t.Fatalf("got network %+v, %v; want an internal and encrypted one", row, err)
	}
	define(b, hardened)
	w.has(b, "shop_default")
	w.sh(b, up)
	w.finds(b, "shop-web-1", "web", 2)

	// Labels can change while the network is in use.
	w.sh(a, down)
	w.has(a, "shop_default")
	define(a, hardened+", labels: {tier: back}")
	w.sh(a, "docker compose -p shop -f /run/shop.yml create")
	w.awaitShell(a, "docker network inspect -f '{{.Options}} {{.Labels.tier}}' shop_default | grep 'heddle.id.* back'")
	w.sh(a, up)
	w.finds(b, "shop-web-1", "web", 2)
}

func TestDockerOptions(t *testing.T) {
	t.Parallel()
	w := docked(t, "--userland-proxy=true")
	m, a, b := w.Host(1), w.Host(2), w.Host(3)
	w.sh(a, "docker network create -d heddle --ipam-driver heddle -o com.docker.network.bridge.name=br-app -o com.docker.network.enable_ipv6=false -o com.docker.network.container_iface_prefix=net four")
	w.shown("six", "--ipv4=false", "--ipv6")
	w.has(b, "four", "six")
	w.prints(m, "heddle network inspect four", docker.LabelIgnoredOptions, "bridge.name")

	at := w.runs(a, "db", "four", "--hostname", "dbhost", "--network", "six", "-p", "8104:80")
	w.docker(a, "exec", "db", "httpd", "-h", "/etc")
	for _, host := range []string{a.Addr().String(), "[" + a.Addr6().String() + "]"} {
		w.awaitShell(m, "curl -sSf -m 5 http://"+host+":8104/hostname")
	}
	w.runs(b, "client", "four")
	w.resolves(b, "client", "dbhost", at)
	w.docker(b, "exec", "client", "ip", "link", "show", "net0")

	const named = "docker run --rm --network name=four,driver-opt=com.docker.network.endpoint.ifname="
	w.sh(b, named+"lan0 "+dockerd.Busybox+" ip link show lan0")
	w.fails(b, named+"uplink "+dockerd.Busybox+" true", "use a name such as lan0")

	w.sh(a, "heddle network create fresh && docker network connect fresh db")
	w.sh(a, "docker network create -d heddle --ipam-driver heddle --subnet 0.0.0.0/26 small")
	w.prints(a, "docker run --rm --network small "+dockerd.Busybox+" ip -4 addr show eth0", "/26")

	// A host port belongs to one container, whichever driver publishes it.
	w.docker(a, "network", "create", "dockers")
	const onBridge = "docker run --rm --network dockers -p 8104:80 " + dockerd.Busybox + " true"
	w.fails(a, onBridge, "address already in use")
	w.docker(a, "stop", "db")
	w.sh(a, onBridge)

	// Docker's bridge has the IPv4 route, and heddle the IPv6 one.
	w.runs(a, "mixed", "dockers", "-p", "8106:80")
	w.docker(a, "network", "connect", "six", "mixed")
	w.docker(a, "exec", "mixed", "httpd", "-h", "/etc")
	for _, host := range []string{a.Addr().String(), "[" + a.Addr6().String() + "]"} {
		w.awaitShell(m, "curl -sSf -m 5 http://"+host+":8106/hostname")
	}
	w.sh(a, "docker rm -f mixed && docker network rm dockers")
}
