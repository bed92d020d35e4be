//go:build linux

package containers

import (
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

const crowdedShop = `
services:
  web:
    image: nginx:alpine
    hostname: ${BACKEND}
    configs: [{source: nginx, target: /etc/nginx/nginx.conf}]
    deploy: {update_config: {monitor: 0s}}
    networks: {default: {driver_opts: {heddle.service: store}}}
configs:
  nginx:
    content: |
      worker_rlimit_nofile 10000;
      events { worker_connections 10000; multi_accept on; }
      http {
        access_log off; keepalive_timeout 1h; client_header_timeout 1h;
        server { listen 80 backlog=4096; add_header X-Backend $$hostname; return 200; }
      }
networks:
  default: {external: true, name: shop}
`

// startCrowd opens connections from a host. The returned function uses each one, and counts them by backend.
func startCrowd(env harness.Env, h *lab.Host, wrap func([]string) []string, to string, size int) func() map[string]int {
	socket := "/run/crowd-" + to
	process, err := h.Start(lab.Command{Args: wrap(probe.Args("crowd", to, fmt.Sprint(size), socket))})
	env.Must(err)
	env.T.Cleanup(func() { _ = process.Kill() })
	env.AwaitShell(h, "test -S "+socket)

	return func() (answered map[string]int) {
		env.T.Helper()
		control, err := net.Dial("unix", h.Path(socket))
		env.Must(err)
		defer control.Close()
		env.Must(json.NewDecoder(control).Decode(&answered))
		return answered
	}
}

// 20,000 connections, through a virtual IP and the published port of each node, stay with the backends
// that remain while others are drained and replaced, and while every daemon restarts.
//
//heddle:tier release
func TestManyConnectionsSurviveChanges(t *testing.T) {
	const perPath = 5000
	harness.Parallel(t)
	env := startDockerCluster(t)
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.ImportNginx(a, b)
	env.CreateSharedNetwork("shop")
	env.Sh(m, "heddle service create store --network shop --port 80 -p 8080:80 --close-after 10s")

	projects := map[string]rolloutProject{}
	for name, h := range map[string]*lab.Host{"stays-a": a, "replaced": a, "stays-b": b, "drained": b} {
		projects[name] = newRolloutProject(env.Env, h, name, crowdedShop)
		projects[name].expect(0, "BACKEND="+name+" heddle rollout")
	}

	env.Attach(m, "client", "shop")
	inClient := func(args []string) []string { return harness.InNetns("client", args) }
	crowds := map[string]func() map[string]int{"the virtual IP": startCrowd(env.Env, m, inClient, "store:80", perPath)}
	for client, node := range map[*lab.Host]*lab.Host{m: a, a: b, b: m} {
		port := netip.AddrPortFrom(node.Addr(), 8080).String()
		crowds[port] = startCrowd(env.Env, client, harness.OnHost, port, perPath)
	}

	first := map[string]map[string]int{}
	for path, count := range crowds {
		first[path] = count()
		sum := 0
		for _, n := range first[path] {
			sum += n
		}
		if sum != perPath || len(first[path]) != len(projects) {
			t.Fatalf("the connections through %s reach %v, want %d on all backends", path, first[path], perPath)
		}
	}
	checkKept := func(event string, backends ...string) {
		t.Helper()
		for path, count := range crowds {
			now := count()
			for _, name := range backends {
				if now[name] != first[path][name] {
					t.Fatalf("after %s, %s answers %d of its %d connections through %s", event, name, now[name], first[path][name], path)
				}
			}
		}
	}

	env.Heddle(b, "endpoint", "drain", "drained-web-1", "--timeout", "0")
	env.Heddle(b, "node", "drain", "--timeout", "0")
	checkKept("the drains", "stays-a", "stays-b", "replaced", "drained")

	projects["drained"].expect(0, "BACKEND=drained docker compose down")
	env.Heddle(m, "node", "activate", b.Name())
	projects["replaced"].expect(0, "BACKEND=new heddle rollout --drain-timeout 2s", "remove replaced-web-1")
	checkKept("the rollout", "stays-a", "stays-b")

	for _, h := range env.Hosts() {
		env.RestartDaemon(h)
	}
	env.AwaitBackend("replaced-web-2", "")
	checkKept("the restarts", "stays-a", "stays-b")

	for _, h := range env.Workers() {
		env.Sh(h, "docker rm -f $(docker ps -aq)")
	}
}
