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
func (env dockerEnv) compose(h *lab.Host, project string, args ...string) {
	env.t.Helper()
	file := "/run/" + project + ".yml"
	if err := h.Run(env.t.Context(), append([]string{"docker", "compose", "-p", project, "-f", file}, args...)...); err != nil {
		env.t.Fatal(err)
	}
}

// Compose services on different hosts resolve each other by name, and "docker compose down" leaves
// nothing behind.
func TestCompose(t *testing.T) {
	t.Parallel()
	env := startDockerCluster(t)
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	for file, text := range map[string]string{a.Path("/run/shop.yml"): createsNetwork, b.Path("/run/jobs.yml"): usesNetwork} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for range *rounds {
		env.compose(a, "shop", "up", "-d")
		env.awaitDockerNetworks(b, "shop_app")
		env.compose(b, "jobs", "up", "-d")
		env.awaitResolves(b, "jobs-job-1", "web", env.containerAddr(a, "shop-web-1", "shop_app"))
		env.awaitResolves(a, "shop-web-1", "job", env.containerAddr(b, "jobs-job-1", "shop_app"))
		env.compose(a, "shop", "up", "-d", "--scale", "web=3")
		env.waitFor(slowTimeout, "another node resolves all replicas", func(ctx context.Context) error {
			output, err := env.Do(ctx, m, "resolve", "web", "--network", "shop_app")
			if err == nil && len(strings.Fields(output)) != 3 {
				err = fmt.Errorf("got addresses %q, want 3", output)
			}
			return err
		})
		env.compose(b, "jobs", "down")
		env.awaitNetworkUsers("shop_app", a)
		env.compose(a, "shop", "down")
		env.awaitDockerNetworks(a)
		env.awaitDockerNetworks(b)
		env.waitFor(slowTimeout, "nothing is left", func(ctx context.Context) error {
			for _, args := range [][]string{{"endpoint", "ls", "-q"}, {"network", "ls", "-q"}} {
				if output, err := env.Do(ctx, m, args...); err != nil || output != "" {
					return fmt.Errorf("%s: %q, %v", slices.Concat(args), output, err)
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

// awaitReplicas waits until a name resolves, in a container, to the given number of distinct
// addresses, each of which runs a web server.
func (env dockerEnv) awaitReplicas(h *lab.Host, container, name string, addresses int) {
	env.t.Helper()
	script := fmt.Sprintf(`set -e; for a in $(nslookup -type=a %s | awk '/^Address: /{print $2}' | sort -u); do timeout 3 wget -qO- http://$a/hostname; done`, name)
	env.waitFor(2*slowTimeout, fmt.Sprintf("%s resolves %d addresses for %s", container, addresses, name), func(ctx context.Context) error {
		output, err := env.engines[h].Do(ctx, "exec", container, "sh", "-c", script)
		if err == nil && len(strings.Fields(output)) != addresses {
			err = fmt.Errorf("got responses from %q", output)
		}
		return err
	})
}

// The same Compose file runs on two hosts, and each of its services spans both.
func TestOneComposeFileOnTwoHosts(t *testing.T) {
	t.Parallel()
	env := startDockerCluster(t)
	a, b := env.Host(2), env.Host(3)
	const compose = "docker compose -p shop -f /run/shop.yml "
	env.writeFile(a, "/run/shop.yml", ordinaryProject)
	env.writeFile(b, "/run/shop.yml", ordinaryProject)
	env.sh(a, compose+"up -d")
	env.awaitDockerNetworks(b, "shop_default")
	env.sh(b, compose+"up -d --no-deps web")
	env.awaitReplicas(a, "shop-db-1", "web", 4)
	env.awaitReplicas(b, "shop-web-1", "db", 1)
	env.sh(a, compose+"up -d --scale web=3")
	env.awaitReplicas(b, "shop-web-1", "web", 5)
	env.sh(b, compose+"down")
	env.awaitReplicas(a, "shop-db-1", "web", 3)
	env.awaitNetworkUsers("shop_default", a)
	env.sh(a, compose+"down")
	env.awaitDockerNetworks(a)
	env.awaitDockerNetworks(b)
}
