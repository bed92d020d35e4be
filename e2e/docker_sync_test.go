//go:build linux

package e2e

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/lab"
)

// awaitDockerNetworks waits until a host's engine has exactly these heddle networks.
func (env dockerEnv) awaitDockerNetworks(h *lab.Host, names ...string) {
	env.t.Helper()
	start := time.Now()
	env.waitFor(slowTimeout, fmt.Sprintf("Docker on %s has the networks %q", h.Name(), names), func(ctx context.Context) error {
		return env.checkDockerNetworks(ctx, h, names)
	})
	env.t.Logf("%s has %q after %v", h.Name(), names, time.Since(start).Round(time.Millisecond))
}

// checkDockerNetworks returns an error unless a host's engine has exactly these heddle networks.
// names must be sorted.
func (env dockerEnv) checkDockerNetworks(ctx context.Context, h *lab.Host, names []string) error {
	output, err := env.engines[h].Do(ctx, "network", "ls", "-f", "driver=heddle", "--format", "{{.Name}}")
	if got := slices.Sorted(slices.Values(strings.Fields(output))); err == nil && !slices.Equal(got, names) {
		err = fmt.Errorf("got networks %q, want %q", got, names)
	}
	return err
}

// A node-local network appears only in its own node's engine, whether or not the node is in a
// cluster.
func TestDockerSeesNodeLocalNetworks(t *testing.T) {
	t.Parallel()
	env := startDockerCluster(t)
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.heddle(a, "network", "create", "here", "-d", "bridge")
	env.awaitDockerNetworks(a, "here")
	addr := env.runContainer(a, "web", "here")
	env.runContainer(a, "job", "here")
	env.awaitResolves(a, "job", "web", addr)
	env.docker(a, "exec", "job", "ping", "-c", "1", "-W", "1", addr.String())
	env.awaitDockerNetworks(b)
	env.docker(a, "rm", "-f", "web", "job")
	env.heddle(b, "leave")
	env.heddle(b, "network", "create", "alone", "-d", "bridge")
	env.awaitDockerNetworks(b, "alone")
	addr = env.runContainer(b, "web", "alone")
	env.docker(b, "run", "--rm", "--network", "alone", dockerd.Busybox, "ping", "-c", "1", "-W", "1", addr.String())
	env.docker(b, "rm", "-f", "web")
	env.heddle(b, "network", "rm", "alone")
	env.awaitDockerNetworks(b)
	if _, err := env.engines[b].Do(t.Context(), "network", "create", "-d", "heddle", "--ipam-driver", "heddle", "mine"); err == nil || !strings.Contains(err.Error(), "-o driver=bridge") {
		t.Errorf("creating an overlay outside a cluster: got %v, want a hint to use the bridge driver", err)
	}
	env.docker(b, "network", "create", "-d", "heddle", "--ipam-driver", "heddle", "-o", "driver=bridge", "--ipv6", "--subnet", "fd00:77::/64", "mine")
	env.docker(b, "run", "--rm", "--network", "mine", dockerd.Busybox, "ping", "-c", "1", "-W", "1", b.Addr().String())
	if out := env.heddle(b, "network", "ls", "--format", "{{.Name}} {{.Driver}} {{.Scope}}"); out != "mine bridge node" {
		t.Errorf("network ls printed %q, want the node-local bridge network", out)
	}
	env.docker(b, "network", "rm", "mine")
	env.heddle(a, "network", "rm", "here")
	env.heddle(m, "network", "create", "every", "-d", "bridge", "--scope", "cluster") // each node gets its own bridge
	env.awaitDockerNetworks(a, "every")
	addr = env.runContainer(a, "web", "every")
	env.docker(a, "run", "--rm", "--network", "every", dockerd.Busybox, "ping", "-c", "1", "-W", "1", addr.String())
	env.docker(a, "rm", "-f", "web")
	env.heddle(m, "network", "rm", "every")
	env.awaitDockerNetworks(a)
	env.heddle(b, "join", m.Addr().String(), "--token", env.heddle(m, "token", "create", "worker", "-q"))
}

// A cluster network appears under its name in every engine, wherever it was created, and is removed
// from all of them.
func TestDockerSeesClusterNetworks(t *testing.T) {
	t.Parallel()
	env := startDockerCluster(t)
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.heddle(m, "network", "create", "app", "--ipv6", "--label", "tier=front")
	env.awaitDockerNetworks(a, "app")
	env.awaitDockerNetworks(b, "app")
	env.docker(a, "run", "-d", "--name", "web", "--network", "app", "--network-alias", "shop", "--label", "team=loom", dockerd.Busybox, "sleep", "1000")
	env.waitFor(slowTimeout, "another node resolves the container's name and alias", func(ctx context.Context) error {
		for _, name := range []string{"web", "shop"} {
			if output, err := env.Do(ctx, m, "resolve", name, "--network", "app"); err != nil || !strings.Contains(output, env.containerAddr(a, "web", "app").String()) {
				return fmt.Errorf("%s is %q, %v", name, output, err)
			}
		}
		return nil
	})
	env.heddleFails(m, 1, []string{"in use by n2/web"}, "network", "rm", "app")
	env.docker(a, "rename", "web", "page")
	env.waitFor(slowTimeout, "the new name resolves", func(ctx context.Context) error {
		_, err := env.Do(ctx, m, "resolve", "page", "--network", "app")
		return err
	})

	// A network created through Docker has the same name in the cluster.
	env.docker(b, "network", "create", "-d", "heddle", "--ipam-driver", "heddle", "--label", "tier=back", "typed")
	env.awaitDockerNetworks(a, "app", "typed")
	if out := env.docker(a, "network", "ls", "--filter", "label=tier=back", "--format", "{{.Name}}"); out != "typed" {
		t.Errorf("got networks %q with the label, want typed", out)
	}
	env.heddle(m, "network", "inspect", "typed")
	env.heddle(m, "network", "update", "typed", "--name", "other")
	env.awaitDockerNetworks(a, "app", "other")
	env.awaitDockerNetworks(b, "app", "other")
	env.awaitNetworkUsers("other") // the rename has replaced the network that b created
	env.docker(a, "network", "rm", "other")
	env.awaitDockerNetworks(b, "app")
	env.docker(b, "network", "rm", "app") // Docker ignores the driver's error
	env.awaitDockerNetworks(b, "app")
	env.heddle(m, "resolve", "page", "--network", "app")

	// An engine that was down catches up when it restarts.
	if err := env.engines[b].Kill(); err != nil {
		t.Fatal(err)
	}
	env.docker(a, "rm", "-f", "page")
	env.heddle(m, "network", "rm", "app")
	env.heddle(m, "network", "create", "late")
	if err := env.engines[b].Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	env.awaitDockerNetworks(a, "late")
	env.awaitDockerNetworks(b, "late")

	// Status reports a name conflict with a Docker network until it is resolved.
	env.docker(a, "network", "create", "taken")
	env.heddle(m, "network", "create", "taken")
	env.awaitDockerNetworks(b, "late", "taken")
	env.waitFor(slowTimeout, "status reports the conflicting network", func(ctx context.Context) error {
		output, err := env.Do(ctx, a, "status")
		if err == nil && !strings.Contains(output, "network taken is unavailable to containers on this host") {
			err = fmt.Errorf("got status %s", output)
		}
		return err
	})
	env.docker(a, "network", "rm", "taken")
	env.awaitDockerNetworks(a, "late", "taken")
}
