//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/internal/testenv"
)

// All hosts change address while isolated from each other. Giving one node the new addresses
// reunites the cluster.
func TestAllHostsAreRenumbered(t *testing.T) {
	t.Parallel()
	w := start(t, cluster.Config{Managers: 3})
	a, b := w.Host(1), w.Host(2)
	net := w.network(a)
	w.attach(a, "a", net)
	e := w.attach(b, "b", net)
	for _, h := range w.Hosts() {
		if err := w.Cut(h); err != nil {
			t.Fatal(err)
		}
	}
	var all sync.WaitGroup
	var new []string
	for i, h := range w.Hosts() {
		at := fmt.Sprintf("192.168.77.%d", 111+i)
		new = append(new, at)
		all.Go(func() {
			if err := w.SetAddr(h, netip.MustParseAddr(at)); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	for i, h := range w.Hosts() {
		w.soon(testenv.Timeout, "the host detects its new address", func(ctx context.Context) error {
			out, err := w.Do(ctx, h, "status", "--format", "{{.Addr}}")
			if err == nil && out != new[i] {
				err = errors.New(out)
			}
			return err
		})
	}
	for _, h := range w.Hosts() {
		if err := w.Lab.Join(h); err != nil {
			t.Fatal(err)
		}
	}
	if out, _ := w.Do(t.Context(), a, "doctor"); !strings.Contains(out, "heddle node update "+a.Name()+" --nodes") {
		t.Errorf("doctor does not mention --nodes: %s", out)
	}
	w.ok(a, "node", "update", a.Name(), "--nodes", strings.Join(new[1:], ","))
	w.soon(testenv.Timeout, "a write", func(ctx context.Context) error {
		_, err := w.Do(ctx, a, "network", "create", "after")
		return err
	})
	w.soon(testenv.Timeout, "answers", func(context.Context) error { return w.ping(a, "a", e.IPv4.Addr()) })
	w.soon(testenv.Timeout, "node ls shows the new addresses", func(ctx context.Context) error {
		out, err := w.Do(ctx, b, "node", "ls", "--format", "{{.Addr}}")
		if err == nil && out != strings.Join(new, ":5377\n")+":5377" {
			err = errors.New(out)
		}
		return err
	})
}

// node update moves a node to another address of its host, but only when run on that node.
func TestNodeUpdateAdvertiseAddr(t *testing.T) {
	t.Parallel()
	w := start(t, cluster.Config{Managers: 1, Workers: 1})
	m, a := w.Host(1), w.Host(2)
	net := w.network(m)
	w.attach(m, "m", net)
	e := w.attach(a, "a", net)
	w.sh(a, "ip addr add 192.168.77.120/24 dev eth0")
	w.refused(m, 1, []string{a.Name(), "on that node"}, "node", "update", a.Name(), "--advertise-addr", "192.168.77.120")
	w.refused(a, 1, []string{"not an IP address or an interface"}, "node", "update", a.Name(), "--advertise-addr", "eth7")
	if said := w.ok(a, "node", "update", a.Name(), "--advertise-addr", "192.168.77.120"); !strings.Contains(said, "192.168.77.120") {
		t.Errorf("node update printed %q", said)
	}
	w.soon(testenv.Timeout, "node inspect shows the new address", func(ctx context.Context) error {
		at, err := w.Do(ctx, m, "node", "inspect", a.Name(), "--format", "{{.Addr}}")
		if err == nil && at != "192.168.77.120:5377" {
			err = errors.New(at)
		}
		return err
	})
	w.reaches(m, "m", e)
}
