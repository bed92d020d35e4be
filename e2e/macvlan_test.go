//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// alone returns host i for a test of node-local networks. At the end of the test it removes the
// networks and puts the host in a cluster, because a standalone host has a state file that only
// `heddle leave` removes.
func (w world) alone(i int) *lab.Host {
	h := w.Host(i)
	w.t.Cleanup(func() {
		ctx := context.Background()
		all, err := w.Do(ctx, h, "network", "ls", "-q")
		if err != nil {
			return // the host never had a network
		}
		if ids := strings.Fields(all); len(ids) > 0 {
			_, err = w.Do(ctx, h, append([]string{"network", "rm"}, ids...)...)
		}
		if _, in := w.Do(ctx, h, "node", "ls"); err == nil && in != nil {
			_, err = w.Do(ctx, h, "init", "--advertise-addr", h.Addr().String())
		}
		if err != nil && !w.t.Failed() {
			w.t.Error(err)
		}
	})
	return h
}

// lan creates a macvlan network on the underlay, which acts as the site's LAN.
func (w world) lan(h *lab.Host, name string, flags ...string) {
	w.t.Helper()
	w.ok(h, append([]string{
		"network", "create", name, "-d", "macvlan", "--subnet", "192.168.77.0/24", "--gateway", "192.168.77.254", "--ip-range", "192.168.77.128/26",
		"--subnet", "fd77::/64", "--gateway", "fd77::fe", "--ip-range", "fd77::8000/113", "-o", "parent=eth0",
	}, flags...)...)
}

// Workloads on a macvlan network are reachable from the host's segment. The host itself reaches
// them only after it attaches its own macvlan interface.
func TestMacvlanConnectivity(t *testing.T) {
	t.Parallel()
	w := startHosts(t, cluster.Config{Managers: 1, Workers: 1, Lab: lab.Config{IPv6: true}})
	h, outside := w.alone(1), w.Host(2)
	w.serve(outside)
	w.refused(h, 1, []string{"parent interface eth9 .* not found", "use -o parent= with eth0"}, "network", "create", "lan", "-d", "macvlan", "-o", "parent=eth9")
	w.refused(h, 1, []string{"add --subnet 192.168.77.0/24"}, "network", "create", "lan", "-d", "macvlan", "-o", "parent=eth0")
	w.lan(h, "lan")
	w.refused(h, 1, []string{"in use by", "--aux-address"}, "attach", "web", "--network", "lan", "--ip", outside.Addr().String())
	web, db := w.attach(h, "web", "lan"), w.attach(h, "db", "lan")
	w.serveIn(h, "web")
	w.refused(h, 1, []string{"directly reachable", "omit --publish"}, "attach", "other", "--network", "lan", "-p", "8080:80")
	works := func(when string) {
		t.Helper()
		w.reaches(h, "web", db)
		w.reaches(h, "db", web)
		w.names(h, "db", "web", web)
		if output, err := w.fetches(h, "web", outside.Addr().String()); err != nil {
			t.Errorf("%s: web cannot reach a host on its segment: %q, %v", when, output, err)
		}
		w.answered(outside, "", web.IPv4.Addr().String()+":80", "web", outside.Addr().String())
		w.answered(outside, "", "["+web.IPv6.Addr().String()+"]:80", "web", outside.Addr6().String())
	}
	works("after attaching")
	if output, err := w.get(h, "", web.IPv4.Addr().String()+":80"); err == nil {
		t.Errorf("the host reaches a macvlan workload without being attached: %q", output)
	}
	w.attach(h, "me", "lan", "--host")
	w.answered(h, "", web.IPv4.Addr().String()+":80", "web", "")
	w.answered(h, "", "["+web.IPv6.Addr().String()+"]:80", "web", "")

	before := w.ok(h, "endpoint", "ls", "--format", "json")
	if err := h.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	w.reaches(h, "web", db) // without a daemon
	if err := h.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	w.soon(testenv.Timeout, "the endpoints are unchanged", func(ctx context.Context) error {
		if after, err := w.Do(ctx, h, "endpoint", "ls", "--format", "json"); err != nil || after != before {
			return fmt.Errorf("before: %s, after: %s, %w", before, after, err)
		}
		return nil
	})
	works("after a restart")
	if output := w.ok(h, "doctor"); strings.Contains(output, "not wanted") || strings.Contains(output, "missing") {
		t.Errorf("doctor reports drift: %s", output)
	}

	if err := h.Run(t.Context(), in("web", []string{"ip", "link", "del", "eth0"})...); err != nil {
		t.Fatal(err)
	}
	w.soon(testenv.Timeout, "the deleted interface is recreated", func(context.Context) error {
		return errors.Join(w.ping(h, "web", addrs(db)...), w.ping(h, "db", addrs(web)...))
	})
	works("after a repair")
}
