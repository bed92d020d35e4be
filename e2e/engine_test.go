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

// has waits until a host's engine has exactly these heddle networks.
func (w engines) has(h *lab.Host, names ...string) {
	w.t.Helper()
	begin := time.Now()
	w.soon(patience, fmt.Sprintf("Docker on %s has the networks %q", h.Name(), names), func(ctx context.Context) error {
		return w.hasNow(ctx, h, names)
	})
	w.t.Logf("%s has %q after %v", h.Name(), names, time.Since(begin).Round(time.Millisecond))
}

// hasNow returns an error unless a host's engine has exactly these heddle networks. names must be
// sorted.
func (w engines) hasNow(ctx context.Context, h *lab.Host, names []string) error {
	said, err := w.on[h].Do(ctx, "network", "ls", "-f", "driver=heddle", "--format", "{{.Name}}")
	if got := slices.Sorted(slices.Values(strings.Fields(said))); err == nil && !slices.Equal(got, names) {
		err = fmt.Errorf("got networks %q, want %q", got, names)
	}
	return err
}

// A node-local network appears only in its own node's engine, whether or not the node is in a
// cluster.
func TestDockerSeesNodeLocalNetworks(t *testing.T) {
	t.Parallel()
	w := docked(t)
	m, a, b := w.Host(1), w.Host(2), w.Host(3)
	w.ok(a, "network", "create", "here", "-d", "bridge")
	w.has(a, "here")
	at := w.runs(a, "web", "here")
	w.runs(a, "job", "here")
	w.resolves(a, "job", "web", at)
	w.docker(a, "exec", "job", "ping", "-c", "1", "-W", "1", at.String())
	w.has(b)
	w.docker(a, "rm", "-f", "web", "job")
	w.ok(b, "leave")
	w.ok(b, "network", "create", "alone", "-d", "bridge")
	w.has(b, "alone")
	at = w.runs(b, "web", "alone")
	w.docker(b, "run", "--rm", "--network", "alone", dockerd.Busybox, "ping", "-c", "1", "-W", "1", at.String())
	w.docker(b, "rm", "-f", "web")
	w.ok(b, "network", "rm", "alone")
	w.has(b)
	if _, err := w.on[b].Do(t.Context(), "network", "create", "-d", "heddle", "--ipam-driver", "heddle", "mine"); err == nil || !strings.Contains(err.Error(), "-o driver=bridge") {
		t.Errorf("creating an overlay outside a cluster: got %v, want a hint to use the bridge driver", err)
	}
	w.docker(b, "network", "create", "-d", "heddle", "--ipam-driver", "heddle", "-o", "driver=bridge", "--ipv6", "--subnet", "fd00:77::/64", "mine")
	w.docker(b, "run", "--rm", "--network", "mine", dockerd.Busybox, "ping", "-c", "1", "-W", "1", b.Addr().String())
	if out := w.ok(b, "network", "ls", "--format", "{{.Name}} {{.Driver}} {{.Scope}}"); out != "mine bridge node" {
		t.Errorf("heddle has %q", out)
	}
	w.docker(b, "network", "rm", "mine")
	w.ok(a, "network", "rm", "here")
	w.ok(m, "network", "create", "every", "-d", "bridge", "--scope", "cluster") // each node gets its own bridge
	w.has(a, "every")
	at = w.runs(a, "web", "every")
	w.docker(a, "run", "--rm", "--network", "every", dockerd.Busybox, "ping", "-c", "1", "-W", "1", at.String())
	w.docker(a, "rm", "-f", "web")
	w.ok(m, "network", "rm", "every")
	w.has(a)
	w.ok(b, "join", m.Addr().String(), "--token", w.ok(m, "token", "create", "worker", "-q"))
}

// A cluster network appears under its name in every engine, wherever it was created, and is removed
// from all of them.
func TestDockerSeesClusterNetworks(t *testing.T) {
	t.Parallel()
	w := docked(t)
	m, a, b := w.Host(1), w.Host(2), w.Host(3)
	w.ok(m, "network", "create", "app", "--ipv6", "--label", "tier=front")
	w.has(a, "app")
	w.has(b, "app")
	w.docker(a, "run", "-d", "--name", "web", "--network", "app", "--network-alias", "shop", "--label", "team=loom", dockerd.Busybox, "sleep", "1000")
	w.soon(patience, "another node resolves the container's name and alias", func(ctx context.Context) error {
		for _, name := range []string{"web", "shop"} {
			if said, err := w.Do(ctx, m, "resolve", name, "--network", "app"); err != nil || !strings.Contains(said, w.addr(a, "web", "app").String()) {
				return fmt.Errorf("%s is %q, %v", name, said, err)
			}
		}
		return nil
	})
	w.refused(m, 1, []string{"in use by n2/web"}, "network", "rm", "app")
	w.docker(a, "rename", "web", "page")
	w.soon(patience, "the new name resolves", func(ctx context.Context) error {
		_, err := w.Do(ctx, m, "resolve", "page", "--network", "app")
		return err
	})

	// A network created through Docker has the same name in the cluster.
	w.docker(b, "network", "create", "-d", "heddle", "--ipam-driver", "heddle", "--label", "tier=back", "typed")
	w.has(a, "app", "typed")
	if out := w.docker(a, "network", "ls", "--filter", "label=tier=back", "--format", "{{.Name}}"); out != "typed" {
		t.Errorf("got networks %q with the label, want typed", out)
	}
	w.ok(m, "network", "inspect", "typed")
	w.ok(m, "network", "update", "typed", "--name", "other")
	w.has(a, "app", "other")
	w.has(b, "app", "other")
	w.usedBy("other") // the rename has replaced the network that b created
	w.docker(a, "network", "rm", "other")
	w.has(b, "app")
	w.docker(b, "network", "rm", "app") // Docker ignores the driver's error
	w.has(b, "app")
	w.ok(m, "resolve", "page", "--network", "app")

	// An engine that was down catches up when it restarts.
	if err := w.on[b].Kill(); err != nil {
		t.Fatal(err)
	}
	w.docker(a, "rm", "-f", "page")
	w.ok(m, "network", "rm", "app")
	w.ok(m, "network", "create", "late")
	if err := w.on[b].Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	w.has(a, "late")
	w.has(b, "late")

	// Status reports a name conflict with a Docker network until it is resolved.
	w.docker(a, "network", "create", "taken")
	w.ok(m, "network", "create", "taken")
	w.has(b, "late", "taken")
	w.soon(patience, "status reports the conflicting network", func(ctx context.Context) error {
		said, err := w.Do(ctx, a, "status")
		if err == nil && !strings.Contains(said, "network taken is unavailable to containers on this host") {
			err = fmt.Errorf("got status %s", said)
		}
		return err
	})
	w.docker(a, "network", "rm", "taken")
	w.has(a, "late", "taken")
}
