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

// standaloneHost returns host i for a test of node-local networks. At the end of the test it
// removes the networks and puts the host in a cluster, because a standalone host has a state file
// that only `heddle leave` removes.
func (env testEnv) standaloneHost(i int) *lab.Host {
	h := env.Host(i)
	env.t.Cleanup(func() {
		ctx := context.Background()
		all, err := env.Do(ctx, h, "network", "ls", "-q")
		if err != nil {
			return // the host never had a network
		}
		if ids := strings.Fields(all); len(ids) > 0 {
			_, err = env.Do(ctx, h, append([]string{"network", "rm"}, ids...)...)
		}
		if _, lsErr := env.Do(ctx, h, "node", "ls"); err == nil && lsErr != nil {
			_, err = env.Do(ctx, h, "init", "--advertise-addr", h.Addr().String())
		}
		if err != nil && !env.t.Failed() {
			env.t.Error(err)
		}
	})
	return h
}

// createMacvlan creates a macvlan network on the underlay, which acts as the site's LAN.
func (env testEnv) createMacvlan(h *lab.Host, name string, flags ...string) {
	env.t.Helper()
	env.heddle(h, append([]string{
		"network", "create", name, "-d", "macvlan", "--subnet", "192.168.77.0/24", "--gateway", "192.168.77.254", "--ip-range", "192.168.77.128/26",
		"--subnet", "fd77::/64", "--gateway", "fd77::fe", "--ip-range", "fd77::8000/113", "-o", "parent=eth0",
	}, flags...)...)
}

// Workloads on a macvlan network are reachable from the host's segment. The host itself reaches
// them only after it attaches its own macvlan interface.
func TestMacvlanConnectivity(t *testing.T) {
	t.Parallel()
	env := startHosts(t, cluster.Config{Managers: 1, Workers: 1, Lab: lab.Config{IPv6: true}})
	h, outside := env.standaloneHost(1), env.Host(2)
	env.serve(outside)
	env.heddleFails(h, 1, []string{"parent interface eth9 .* not found", "use -o parent= with eth0"}, "network", "create", "lan", "-d", "macvlan", "-o", "parent=eth9")
	env.heddleFails(h, 1, []string{"add --subnet 192.168.77.0/24"}, "network", "create", "lan", "-d", "macvlan", "-o", "parent=eth0")
	env.createMacvlan(h, "lan")
	env.heddleFails(h, 1, []string{"in use by", "--aux-address"}, "attach", "web", "--network", "lan", "--ip", outside.Addr().String())
	web, db := env.attach(h, "web", "lan"), env.attach(h, "db", "lan")
	env.serveIn(h, "web")
	env.heddleFails(h, 1, []string{"directly reachable", "omit --publish"}, "attach", "other", "--network", "lan", "-p", "8080:80")
	checkConnectivity := func(when string) {
		t.Helper()
		env.checkReachable(h, "web", db)
		env.checkReachable(h, "db", web)
		env.checkResolves(h, "db", "web", web)
		if output, err := env.fetch(h, "web", outside.Addr().String()); err != nil {
			t.Errorf("%s: web cannot reach a host on its segment: %q, %v", when, output, err)
		}
		env.checkHTTPResponse(outside, "", web.IPv4.Addr().String()+":80", "web", outside.Addr().String())
		env.checkHTTPResponse(outside, "", "["+web.IPv6.Addr().String()+"]:80", "web", outside.Addr6().String())
	}
	checkConnectivity("after attaching")
	if output, err := env.httpGet(h, "", web.IPv4.Addr().String()+":80"); err == nil {
		t.Errorf("the host reaches a macvlan workload without being attached: %q", output)
	}
	env.attach(h, "me", "lan", "--host")
	env.checkHTTPResponse(h, "", web.IPv4.Addr().String()+":80", "web", "")
	env.checkHTTPResponse(h, "", "["+web.IPv6.Addr().String()+"]:80", "web", "")

	before := env.heddle(h, "endpoint", "ls", "--format", "json")
	if err := h.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	env.checkReachable(h, "web", db) // without a daemon
	if err := h.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.waitFor(testenv.Timeout, "the endpoints are unchanged", func(ctx context.Context) error {
		if after, err := env.Do(ctx, h, "endpoint", "ls", "--format", "json"); err != nil || after != before {
			return fmt.Errorf("before: %s, after: %s, %w", before, after, err)
		}
		return nil
	})
	checkConnectivity("after a restart")
	if output := env.heddle(h, "doctor"); strings.Contains(output, "unexpected") || strings.Contains(output, "missing") {
		t.Errorf("doctor reports drift: %s", output)
	}

	if err := h.Run(t.Context(), inNetns("web", []string{"ip", "link", "del", "eth0"})...); err != nil {
		t.Fatal(err)
	}
	env.waitFor(testenv.Timeout, "the deleted interface is recreated", func(context.Context) error {
		return errors.Join(env.ping(h, "web", endpointAddrs(db)...), env.ping(h, "db", endpointAddrs(web)...))
	})
	checkConnectivity("after a repair")
}
