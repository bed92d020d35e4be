//go:build linux

package containers

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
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

// Compose services on different hosts resolve each other by name, and "docker compose down" leaves
// nothing behind.
//
//heddle:tier ci engines
func TestCompose(t *testing.T) {
	harness.Parallel(t)
	env := startDockerCluster(t)
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	for file, text := range map[string]string{a.Path("/run/shop.yml"): createsNetwork, b.Path("/run/jobs.yml"): usesNetwork} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for range *harness.Rounds {
		env.Compose(a, "shop", "up", "-d")
		env.AwaitDockerNetworks(b, "shop_app")
		env.Compose(b, "jobs", "up", "-d")
		awaitResolves(env, b, "jobs-job-1", "web", env.ContainerAddr(a, "shop-web-1", "shop_app"))
		awaitResolves(env, a, "shop-web-1", "job", env.ContainerAddr(b, "jobs-job-1", "shop_app"))
		env.Compose(a, "shop", "up", "-d", "--scale", "web=3")
		env.WaitFor(harness.SlowTimeout, "another node resolves all replicas", func(ctx context.Context) error {
			output, err := env.Do(ctx, m, "resolve", "web", "--network", "shop_app")
			if err == nil && len(strings.Fields(output)) != 3 {
				err = fmt.Errorf("got addresses %q, want 3", output)
			}
			return err
		})
		env.Compose(b, "jobs", "down")
		awaitNetworkUsers(env, "shop_app", a)
		env.Compose(a, "shop", "down")
		env.AwaitDockerNetworks(a)
		env.AwaitDockerNetworks(b)
		env.WaitFor(harness.SlowTimeout, "nothing is left", func(ctx context.Context) error {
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
func awaitReplicas(env harness.DockerEnv, h *lab.Host, container, name string, addresses int) {
	env.T.Helper()
	script := fmt.Sprintf(`set -e; for a in $(nslookup -type=a %s | awk '/^Address: /{print $2}' | sort -u); do timeout 3 wget -qO- http://$a/hostname; done`, name)
	env.WaitFor(2*harness.SlowTimeout, fmt.Sprintf("%s resolves %d addresses for %s", container, addresses, name), func(ctx context.Context) error {
		output, err := env.Engines[h].Do(ctx, "exec", container, "sh", "-c", script)
		if err == nil && len(strings.Fields(output)) != addresses {
			err = fmt.Errorf("got responses from %q", output)
		}
		return err
	})
}

// Deleting local-kv.db makes Docker forget its networks without a call to their drivers.
//
//heddle:tier ci engines
func TestDockerForgetsItsNetworks(t *testing.T) {
	harness.Parallel(t)
	env := startDockerCluster(t)
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.WriteFile(a, "/run/shop.yml", createsNetwork)
	env.WriteFile(b, "/run/shop.yml", createsNetwork)
	env.Compose(a, "shop", "up", "-d")
	env.Docker(a, "network", "create", "-d", "heddle", "--ipam-driver", "heddle", "idle")
	env.AwaitDockerNetworks(b, "idle", "shop_app")
	env.Compose(b, "shop", "up", "-d")
	const ids = "heddle network ls -q | sort"
	before := env.Stdout(m, ids)

	for _, h := range []*lab.Host{a, b} {
		env.Must(env.Engines[h].Stop())
		env.Sh(h, "rm /var/lib/heddle/docker/network/files/local-kv.db")
		env.Must(env.Engines[h].Start(t.Context()))
		env.AwaitDockerNetworks(h, "idle", "shop_app")
		env.Compose(h, "shop", "up", "-d", "--force-recreate")
	}
	awaitNetworkUsers(env, "idle")
	awaitNetworkUsers(env, "shop_app", a, b)

	env.Compose(a, "shop", "down")
	awaitNetworkUsers(env, "shop_app", b)
	if now := env.Stdout(m, ids); now != before {
		t.Fatalf("the networks have changed from %q to %q", before, now)
	}
	env.Compose(b, "shop", "down")
	env.AwaitLines(m, []string{"idle"}, "network", "ls", "--format", "{{.Name}}")
	env.AwaitDockerNetworks(a, "idle")
	env.AwaitDockerNetworks(b, "idle")
}

// The same Compose file runs on two hosts, and each of its services spans both.
func TestOneComposeFileOnTwoHosts(t *testing.T) {
	harness.Parallel(t)
	env := startDockerCluster(t)
	a, b := env.Host(2), env.Host(3)
	const compose = "docker compose -p shop -f /run/shop.yml "
	env.WriteFile(a, "/run/shop.yml", ordinaryProject)
	env.WriteFile(b, "/run/shop.yml", ordinaryProject)
	env.Sh(a, compose+"up -d")
	env.AwaitDockerNetworks(b, "shop_default")
	env.Sh(b, compose+"up -d --no-deps web")
	awaitReplicas(env, a, "shop-db-1", "web", 4)
	awaitReplicas(env, b, "shop-web-1", "db", 1)
	env.Sh(a, compose+"up -d --scale web=3")
	awaitReplicas(env, b, "shop-web-1", "web", 5)
	env.Sh(b, compose+"down")
	awaitReplicas(env, a, "shop-db-1", "web", 3)
	awaitNetworkUsers(env, "shop_default", a)
	env.Sh(a, compose+"down")
	env.AwaitDockerNetworks(a)
	env.AwaitDockerNetworks(b)
}
