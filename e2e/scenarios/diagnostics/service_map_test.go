//go:build linux

package diagnostics

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

var withShop = flag.String("with-shop", "",
	"shell command to run against the busy cluster of TestServiceMap, such as 'heddle dashboard'")

// mapProject is a shop in which all connections are short, except that from web to cache.
const mapProject = `
x-busybox: &busybox {image: busybox, pull_policy: never, stop_signal: SIGKILL}
services:
  proxy:
    <<: *busybox
    command: sh -c "httpd -h /etc; while usleep 100000; do wget -qO /dev/null http://web/hostname; done"
    ports: ["8080:80"]
    networks: {shop: {driver_opts: {heddle.tags: proxy}}}
  web:
    <<: *busybox
    command: >
      sh -c "httpd -h /etc; while sleep 1; do while head -c 9000 /dev/zero; do usleep 200000; done | nc cache 6379; done >/dev/null &
      while usleep 300000; do wget -qO /dev/null http://db:5432/hostname; timeout 3 wget -qO /dev/null http://api.example.test; done"
    labels: {heddle.service: web}
    networks: {shop: {driver_opts: {heddle.tags: web}}}
  db:
    <<: *busybox
    command: httpd -f -p 5432 -h /etc
    networks: {shop: {driver_opts: {heddle.tags: db}}}
  cache:
    <<: *busybox
    command: nc -ll -p 6379 -e cat
    networks: {shop: {driver_opts: {heddle.tags: cache}}}
networks:
  shop: {external: true}
`

const mapPolicy = `allow = [
	{from = "outside", to = "tag:proxy", ports = "80/tcp"},
	{from = ["tag:proxy", "tag:admin"], to = "tag:web", ports = "80/tcp"},
	{from = "tag:web", to = ["tag:db", "tag:cache"]},
	{from = "tag:web", to = "dns:api.example.test", ports = "80/tcp"},
]`

// The dashboard's service map shows who connects to whom, with and without a policy, and the nodes
// sample packets only while it is open.
func TestServiceMap(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	testenv.NeedTools(t, "wg", "wg-quick", "wireguard-go", "curl")
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2, Spare: 1, Lab: lab.Config{IPv6: true}})
	manager, a, b, outside := hosts.Host(1), hosts.Host(2), hosts.Host(3), hosts.Host(4)
	hosts.StartSites(outside, a, b)
	env := hosts.StartEngines(hosts.Workers())
	env.CreateSharedNetwork("shop")
	env.Heddle(manager, "service", "create", "web", "--network", "shop", "--port", "80")
	for h, services := range map[*lab.Host][]string{a: {"proxy", "web", "cache"}, b: {"web", "db"}} {
		env.WriteFile(h, "/run/shop.yml", mapProject)
		env.Compose(h, "shop", append([]string{"up", "-d"}, services...)...)
	}
	keepRunning(env.Env, outside, fmt.Sprintf("curl -s -m 1 --noproxy '*' --rate 8/s 'http://%s:8080/hostname?[1-100]'", a.Addr()))

	// Events have the containers' names.
	env.AwaitOutput(manager, b.Name()+" endpoint attached shop-db-1", "heddle", "events", "--since", "1h", "--until", "0s")

	// UDP over IPv6, in a network that never gets a policy.
	env.Heddle(manager, "network", "create", "ops", "--ipv6")
	env.Attach(manager, "agent", "ops")
	collector := env.Attach(b, "collector", "ops").IPv6.Addr()
	env.StartServer(b, harness.InNetns("collector", probe.Args("answer", "-port", "8125")))
	startInBackground(env.Env, manager, harness.InNetns("agent",
		probe.Args("greet", "-proto", "udp", "-n", "0", "-every", "50ms", fmt.Sprintf("[%s]:8125", collector))))

	devices := harness.DeviceEnv{Env: hosts, Router: outside}
	env.Sh(outside, `sysctl -qw net.ipv4.ip_forward=1
		nft 'table ip home { chain out { type nat hook postrouting priority 100; oifname eth0 masquerade; }; }'`)
	devices.PlugIn("laptop", 1)
	devices.Connect("laptop", env.Heddle(manager, "device", "add", "laptop", "--network", "shop", "--tag", "admin"))
	for _, url := range []string{
		fmt.Sprintf("http://%s/hostname", env.InspectService(manager, "shop/web").VIPs[0]),
		fmt.Sprintf("http://%s:5432/hostname", env.ContainerAddr(b, "shop-db-1", "shop")),
	} {
		keepRunning(env.Env, outside, "ip netns exec laptop curl -s -m 1 --noproxy '*' --rate 2/s '"+url+"?[1-100]'")
	}

	packetSockets := func() int {
		return strings.Count(env.Stdout(manager, "ip netns exec agent cat /proc/net/packet"), "\n")
	}
	idleSockets := packetSockets()
	page := openServiceMap(env.Env, manager)
	awaitEdges(env.Env, page,
		"Outside clients → proxy 80/tcp on 8080: new connections",
		"proxy → web 80/tcp: new connections",
		"web → db 5432/tcp: new connections",
		"web → cache 6379/tcp: bytes",
		"web → Internet 80/tcp: new connections",
		"laptop → web 80/tcp: new connections",
		"agent → collector 8125/udp: new connections")
	if got := packetSockets(); got != idleSockets+1 {
		t.Errorf("the workload has %d packet sockets while the map is open and %d before, want one more", got, idleSockets)
	}

	// The probes of doctor add no edges, and no edge points from a server to its client.
	for _, h := range []*lab.Host{a, b} {
		_, _ = env.Do(t.Context(), h, "doctor") // its findings do not matter
	}
	awaitFreshMap(env.Env, page)
	clients := []string{"Outside clients", "proxy → web 80/", "web → db 5432/", "web → cache 6379/", "web → Internet", "laptop", "agent"}
	for _, edge := range page.edges() {
		if !slices.ContainsFunc(clients, func(prefix string) bool { return strings.HasPrefix(edge, prefix) }) {
			t.Errorf("unexpected edge %s", edge)
		}
	}

	env.Heddle(manager, "policy", "apply", "shop", env.PolicyFile(manager, mapPolicy))
	awaitEdges(env.Env, page,
		"Outside clients → proxy 80/tcp on 8080 allowed",
		"proxy → web 80/tcp allowed: new connections",
		"web → api.example.test 80/tcp allowed: new connections",
		"laptop → db 5432/tcp denied")

	if *withShop != "" {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", *withShop)
		cmd.Env = append(os.Environ(), "HEDDLE_SOCKET="+manager.Path("/run/heddle/heddle.sock"))
		cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
		env.Must(cmd.Run())
	}
}

// startInBackground runs a command until the test ends.
func startInBackground(env harness.Env, h *lab.Host, args []string) {
	env.T.Helper()
	p, err := h.Start(lab.Command{Args: args})
	env.Must(err)
	env.T.Cleanup(func() { _ = p.Kill() })
}

// keepRunning repeats a shell command until the test ends.
func keepRunning(env harness.Env, h *lab.Host, line string) {
	env.T.Helper()
	startInBackground(env, h, []string{"sh", "-c", "while :; do " + line + "; sleep 0.2; done"})
}

// serviceMap follows the dashboard's stream, like a browser.
type serviceMap struct {
	mu      sync.Mutex
	lists   map[string]map[string]mapRow
	updates int
}

// mapRow has the fields of groups, edges and problems.
type mapRow struct {
	cluster.Problem
	Name, From, To, Port, Verdict string
	Published                     []string
	Started, Bytes                float64
}

// openServiceMap starts `heddle dashboard` on a host, and follows it until the test ends.
func openServiceMap(env harness.Env, h *lab.Host) *serviceMap {
	env.T.Helper()
	start := func(args ...string) *bufio.Reader {
		stdout, to, err := os.Pipe()
		env.Must(err)
		defer to.Close()
		p, err := h.Start(lab.Command{Args: args, Stdout: to})
		env.Must(err)
		env.T.Cleanup(func() { _ = p.Kill(); stdout.Close() })
		return bufio.NewReader(stdout)
	}
	link, err := start("heddle", "dashboard").ReadString('\n')
	env.Must(err)
	page, _, _ := strings.Cut(link, "enter?")
	stream := start("curl", "-sN", "-b", "", strings.TrimSpace(link), page+"live")

	m := &serviceMap{lists: map[string]map[string]mapRow{"groups": {}, "edges": {}, "problems": {}}}
	go func() {
		for {
			line, err := stream.ReadString('\n')
			if err != nil {
				return
			}
			m.apply(strings.TrimPrefix(line, "data: "))
		}
	}()
	return m
}

// apply applies a line of the stream, if it holds changes.
func (m *serviceMap) apply(line string) {
	type change struct {
		Set  map[string]mapRow
		Gone []string
	}
	var changes struct{ Groups, Edges, Problems change }
	if !strings.HasPrefix(line, "{") || json.Unmarshal([]byte(line), &changes) != nil {
		return
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	m.updates++
	for list, c := range map[string]change{"groups": changes.Groups, "edges": changes.Edges, "problems": changes.Problems} {
		maps.Copy(m.lists[list], c.Set)
		for _, id := range c.Gone {
			delete(m.lists[list], id)
		}
	}
}

// edges describes each edge as "FROM → TO PORT [on PUBLISHED] [VERDICT][: TRAFFIC]".
func (m *serviceMap) edges() (all []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, e := range m.lists["edges"] {
		text := fmt.Sprintf("%s → %s %s", m.lists["groups"][e.From].Name, m.lists["groups"][e.To].Name, e.Port)
		if len(e.Published) > 0 {
			text += " on " + e.Published[0]
		}
		text = strings.TrimSpace(text + " " + e.Verdict)
		switch {
		case e.Started > 0:
			text += ": new connections"
		case e.Bytes > 0:
			text += ": bytes"
		}
		all = append(all, text)
	}
	slices.Sort(all)
	return all
}

// awaitFreshMap waits for an update whose data was collected after the call.
func awaitFreshMap(env harness.Env, m *serviceMap) {
	env.T.Helper()
	updates := func() int {
		m.mu.Lock()
		defer m.mu.Unlock()
		return m.updates
	}
	want := updates() + 2 // the first may be on its way already
	env.WaitFor(2*harness.SlowTimeout, "the map is updated", func(context.Context) error {
		if got := updates(); got < want {
			return fmt.Errorf("got %d updates, want %d", got, want)
		}
		return nil
	})
}

// awaitEdges waits until the map has shown an edge that starts with each of the texts.
func awaitEdges(env harness.Env, m *serviceMap, want ...string) {
	env.T.Helper()
	env.Must(harness.Eventually(env.T.Context(), 2*harness.SlowTimeout, func(context.Context) error {
		got := m.edges()
		want = slices.DeleteFunc(want, func(prefix string) bool {
			return slices.ContainsFunc(got, func(edge string) bool { return strings.HasPrefix(edge, prefix) })
		})
		if len(want) > 0 {
			return fmt.Errorf("the map lacks %q; it has:\n%s", want, strings.Join(got, "\n"))
		}
		return nil
	}))
}
