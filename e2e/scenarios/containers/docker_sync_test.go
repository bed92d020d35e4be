//go:build linux

package containers

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
)

// A node-local network appears only in its own node's engine, whether or not the node is in a
// cluster.
func TestDockerSeesNodeLocalNetworks(t *testing.T) {
	harness.Parallel(t)
	env := startDockerCluster(t)
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.Heddle(a, "network", "create", "here", "-d", "bridge")
	env.AwaitDockerNetworks(a, "here")
	addr := env.RunContainer(a, "web", "here")
	env.RunContainer(a, "job", "here")
	awaitResolves(env, a, "job", "web", addr)
	env.Docker(a, "exec", "job", "ping", "-c", "1", "-W", "1", addr.String())
	env.AwaitDockerNetworks(b)
	env.Docker(a, "rm", "-f", "web", "job")
	env.Heddle(b, "leave")
	env.Heddle(b, "network", "create", "alone", "-d", "bridge")
	env.AwaitDockerNetworks(b, "alone")
	addr = env.RunContainer(b, "web", "alone")
	env.Docker(b, "run", "--rm", "--network", "alone", dockerd.Busybox, "ping", "-c", "1", "-W", "1", addr.String())
	env.Docker(b, "rm", "-f", "web")
	env.Heddle(b, "network", "rm", "alone")
	env.AwaitDockerNetworks(b)
	if _, err := env.Engines[b].Do(t.Context(), "network", "create", "-d", "heddle", "--ipam-driver", "heddle", "mine"); err == nil || !strings.Contains(err.Error(), "-o driver=bridge") {
		t.Errorf("creating an overlay outside a cluster: got %v, want a hint to use the bridge driver", err)
	}
	env.Docker(b, "network", "create", "-d", "heddle", "--ipam-driver", "heddle", "-o", "driver=bridge", "--ipv6", "--subnet", "fd00:77::/64", "mine")
	env.Docker(b, "run", "--rm", "--network", "mine", dockerd.Busybox, "ping", "-c", "1", "-W", "1", b.Addr().String())
	if out := env.Heddle(b, "network", "ls", "--format", "{{.Name}} {{.Driver}} {{.Scope}}"); out != "mine bridge node" {
		t.Errorf("network ls printed %q, want the node-local bridge network", out)
	}
	env.Docker(b, "network", "rm", "mine")
	env.Heddle(a, "network", "rm", "here")
	env.Heddle(m, "network", "create", "every", "-d", "bridge", "--scope", "cluster") // each node gets its own bridge
	env.AwaitDockerNetworks(a, "every")
	addr = env.RunContainer(a, "web", "every")
	env.Docker(a, "run", "--rm", "--network", "every", dockerd.Busybox, "ping", "-c", "1", "-W", "1", addr.String())
	env.Docker(a, "rm", "-f", "web")
	env.Heddle(m, "network", "rm", "every")
	env.AwaitDockerNetworks(a)
	env.Heddle(b, "join", m.Addr().String(), "--token", env.Heddle(m, "token", "create", "worker", "-q"))
}

// A cluster network appears under its name in every engine, wherever it was created, and is removed
// from all of them.
func TestDockerSeesClusterNetworks(t *testing.T) {
	harness.Parallel(t)
	env := startDockerCluster(t)
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.Heddle(m, "network", "create", "app", "--ipv6", "--label", "tier=front")
	env.AwaitDockerNetworks(a, "app")
	env.AwaitDockerNetworks(b, "app")
	env.Docker(a, "run", "-d", "--name", "web", "--network", "app", "--network-alias", "shop", "--label", "team=loom", dockerd.Busybox, "sleep", "1000")
	env.WaitFor(harness.SlowTimeout, "another node resolves the container's name and alias", func(ctx context.Context) error {
		for _, name := range []string{"web", "shop"} {
			if output, err := env.Do(ctx, m, "resolve", name, "--network", "app"); err != nil || !strings.Contains(output, env.ContainerAddr(a, "web", "app").String()) {
				return fmt.Errorf("%s is %q, %v", name, output, err)
			}
		}
		return nil
	})
	env.HeddleFails(m, 1, []string{"in use by n2/web"}, "network", "rm", "app")
	env.Docker(a, "rename", "web", "page")
	env.WaitFor(harness.SlowTimeout, "the new name resolves", func(ctx context.Context) error {
		_, err := env.Do(ctx, m, "resolve", "page", "--network", "app")
		return err
	})

	// A network created through Docker has the same name in the cluster.
	env.Docker(b, "network", "create", "-d", "heddle", "--ipam-driver", "heddle", "--label", "tier=back", "typed")
	env.AwaitDockerNetworks(a, "app", "typed")
	if out := env.Docker(a, "network", "ls", "--filter", "label=tier=back", "--format", "{{.Name}}"); out != "typed" {
		t.Errorf("got networks %q with the label, want typed", out)
	}
	env.Heddle(m, "network", "inspect", "typed")
	env.Heddle(m, "network", "update", "typed", "--name", "other")
	env.AwaitDockerNetworks(a, "app", "other")
	env.AwaitDockerNetworks(b, "app", "other")
	awaitNetworkUsers(env, "other") // the rename has replaced the network that b created
	env.Docker(a, "network", "rm", "other")
	env.AwaitDockerNetworks(b, "app")
	env.Docker(b, "network", "rm", "app") // Docker ignores the driver's error
	env.AwaitDockerNetworks(b, "app")
	env.Heddle(m, "resolve", "page", "--network", "app")

	// An engine that was down catches up when it restarts.
	if err := env.Engines[b].Kill(); err != nil {
		t.Fatal(err)
	}
	env.Docker(a, "rm", "-f", "page")
	env.Heddle(m, "network", "rm", "app")
	env.Heddle(m, "network", "create", "late")
	if err := env.Engines[b].Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	env.AwaitDockerNetworks(a, "late")
	env.AwaitDockerNetworks(b, "late")

	// Status reports a name conflict with a Docker network until it is resolved.
	env.Docker(a, "network", "create", "taken")
	env.Heddle(m, "network", "create", "taken")
	env.AwaitDockerNetworks(b, "late", "taken")
	env.WaitFor(harness.SlowTimeout, "status reports the conflicting network", func(ctx context.Context) error {
		output, err := env.Do(ctx, a, "status")
		if err == nil && !strings.Contains(output, "network taken is unavailable to containers on this host") {
			err = fmt.Errorf("got status %s", output)
		}
		return err
	})
	env.Docker(a, "network", "rm", "taken")
	env.AwaitDockerNetworks(a, "late", "taken")
}
