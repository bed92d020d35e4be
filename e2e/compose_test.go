//go:build linux

package e2e

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/lab"
)

// Two Compose projects. The first creates the network, and the second uses it on another host.
const (
	createsNetwork = `
services:
  web:
    image: ` + dockerd.Busybox + `
    command: sleep 1000
    stop_signal: SIGKILL
    labels: {heddle.service: store}
    networks: [app]
networks:
  app:
    driver: heddle
    ipam: {driver: heddle}
`
	usesNetwork = `
services:
  job:
    image: ` + dockerd.Busybox + `
    command: sleep 1000
    stop_signal: SIGKILL
    networks: [app]
networks:
  app:
    external: true
    name: shop_app
`
)

// compose runs docker compose for a project on a host.
func (w engines) compose(h *lab.Host, project string, args ...string) {
	w.t.Helper()
	file := "/run/" + project + ".yml"
	if err := h.Run(w.t.Context(), append([]string{"docker", "compose", "-p", project, "-f", file}, args...)...); err != nil {
		w.t.Fatal(err)
	}
}

// Compose services on different hosts resolve each other by name, and "docker compose down" leaves
// nothing behind.
func TestCompose(t *testing.T) {
	t.Parallel()
	w := docked(t)
	m, a, b := w.Host(1), w.Host(2), w.Host(3)
	for file, text := range map[string]string{a.Path("/run/shop.yml"): createsNetwork, b.Path("/run/jobs.yml"): usesNetwork} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for range *rounds {
		w.compose(a, "shop", "up", "-d")
		w.has(b, "shop_app")
		w.compose(b, "jobs", "up", "-d")
		w.resolves(b, "jobs-job-1", "web", w.addr(a, "shop-web-1", "shop_app"))
		w.resolves(a, "shop-web-1", "job", w.addr(b, "jobs-job-1", "shop_app"))
		w.compose(a, "shop", "up", "-d", "--scale", "web=3")
		w.soon(patience, "another node resolves all replicas", func(ctx context.Context) error {
			said, err := w.Do(ctx, m, "resolve", "web", "--network", "shop_app")
			if err == nil && len(strings.Fields(said)) != 3 {
				err = fmt.Errorf("got addresses %q, want 3", said)
			}
			return err
		})
		w.compose(b, "jobs", "down")
		w.usedBy("shop_app", a)
		w.compose(a, "shop", "down")
		w.has(a)
		w.has(b)
		w.soon(patience, "nothing is left", func(ctx context.Context) error {
			for _, args := range [][]string{{"endpoint", "ls", "-q"}, {"network", "ls", "-q"}} {
				if said, err := w.Do(ctx, m, args...); err != nil || said != "" {
					return fmt.Errorf("%s: %q, %v", slices.Concat(args), said, err)
				}
			}
			return nil
		})
	}
}

// ordinaryProject has nothing specific to heddle except the driver name.
const ordinaryProject = `
x-busybox: &busybox {image: busybox, pull_policy: never, stop_signal: SIGKILL}
services:
  db:
    <<: *busybox
    command: httpd -f -h /etc
    healthcheck: {test: "wget -qO- http://db/hostname", interval: 1s, retries: 30}
  web:
    <<: *busybox
    command: sh -c "wget -qO- http://db/hostname && exec httpd -f -h /etc"
    scale: 2
    depends_on:
      db: {condition: service_healthy}
networks:
  default:
    driver: heddle
`

// finds waits until a name resolves, in a container, to the given number of distinct addresses,
// each of which runs a web server.
func (w engines) finds(h *lab.Host, container, name string, addresses int) {
	w.t.Helper()
	script := fmt.Sprintf(`set -e; for a in $(nslookup -type=a %s | awk '/^Address: /{print $2}' | sort -u); do timeout 3 wget -qO- http://$a/hostname; done`, name)
	w.soon(2*patience, fmt.Sprintf("%s resolves %d addresses for %s", container, addresses, name), func(ctx context.Context) error {
		said, err := w.on[h].Do(ctx, "exec", container, "sh", "-c", script)
		if err == nil && len(strings.Fields(said)) != addresses {
			err = fmt.Errorf("got responses from %q", said)
		}
		return err
	})
}

// The same Compose file runs on two hosts, and each of its services spans both.
func TestOneComposeFileOnTwoHosts(t *testing.T) {
	t.Parallel()
	w := docked(t)
	a, b := w.Host(2), w.Host(3)
	const compose = "docker compose -p shop -f /run/shop.yml "
	w.put(a, "/run/shop.yml", ordinaryProject)
	w.put(b, "/run/shop.yml", ordinaryProject)
	w.sh(a, compose+"up -d")
	w.has(b, "shop_default")
	w.sh(b, compose+"up -d --no-deps web")
	w.finds(a, "shop-db-1", "web", 4)
	w.finds(b, "shop-web-1", "db", 1)
	w.sh(a, compose+"up -d --scale web=3")
	w.finds(b, "shop-web-1", "web", 5)
	w.sh(b, compose+"down")
	w.finds(a, "shop-db-1", "web", 3)
	w.usedBy("shop_default", a)
	w.sh(a, compose+"down")
	w.has(a)
	w.has(b)
}
