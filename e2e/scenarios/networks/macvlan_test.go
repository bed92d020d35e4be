//go:build linux

package networks

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// Workloads on a macvlan network are reachable from the host's segment. The host itself reaches
// them only after it attaches its own macvlan interface.
func TestMacvlanConnectivity(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 1, Lab: lab.Config{IPv6: true}})
	h, outside := env.StandaloneHost(1), env.Host(2)
	env.Serve(outside)
	env.HeddleFails(h, 1, []string{"parent interface eth9 .* not found", "use -o parent= with eth0"}, "network", "create", "lan", "-d", "macvlan", "-o", "parent=eth9")
	env.HeddleFails(h, 1, []string{"add --subnet 192.168.77.0/24"}, "network", "create", "lan", "-d", "macvlan", "-o", "parent=eth0")
	env.CreateMacvlan(h, "lan")
	env.HeddleFails(h, 1, []string{"in use by", "--aux-address"}, "attach", "web", "--network", "lan", "--ip", outside.Addr().String())
	web, db := env.Attach(h, "web", "lan"), env.Attach(h, "db", "lan")
	env.ServeIn(h, "web")
	env.HeddleFails(h, 1, []string{"directly reachable", "omit --publish"}, "attach", "other", "--network", "lan", "-p", "8080:80")
	checkConnectivity := func(when string) {
		t.Helper()
		env.CheckReachable(h, "web", db)
		env.CheckReachable(h, "db", web)
		env.CheckResolves(h, "db", "web", web)
		if output, err := env.Fetch(h, "web", outside.Addr().String()); err != nil {
			t.Errorf("%s: web cannot reach a host on its segment: %q, %v", when, output, err)
		}
		env.CheckHTTPResponse(outside, "", web.IPv4.Addr().String()+":80", "web", outside.Addr().String())
		env.CheckHTTPResponse(outside, "", "["+web.IPv6.Addr().String()+"]:80", "web", outside.Addr6().String())
	}
	checkConnectivity("after attaching")
	if output, err := env.HTTPGet(h, "", web.IPv4.Addr().String()+":80"); err == nil {
		t.Errorf("the host reaches a macvlan workload without being attached: %q", output)
	}
	env.Attach(h, "me", "lan", "--host")
	env.CheckHTTPResponse(h, "", web.IPv4.Addr().String()+":80", "web", "")
	env.CheckHTTPResponse(h, "", "["+web.IPv6.Addr().String()+"]:80", "web", "")

	before := env.Heddle(h, "endpoint", "ls", "--format", "json")
	if err := h.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	env.CheckReachable(h, "web", db) // without a daemon
	if err := h.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.WaitFor(testenv.Timeout, "the endpoints are unchanged", func(ctx context.Context) error {
		if after, err := env.Do(ctx, h, "endpoint", "ls", "--format", "json"); err != nil || after != before {
			return fmt.Errorf("before: %s, after: %s, %w", before, after, err)
		}
		return nil
	})
	checkConnectivity("after a restart")
	if output := env.Heddle(h, "doctor"); strings.Contains(output, "unexpected") || strings.Contains(output, "missing") {
		t.Errorf("doctor reports drift: %s", output)
	}

	if err := h.Run(t.Context(), harness.InNetns("web", []string{"ip", "link", "del", "eth0"})...); err != nil {
		t.Fatal(err)
	}
	env.WaitFor(testenv.Timeout, "the deleted interface is recreated", func(context.Context) error {
		return errors.Join(env.Ping(h, "web", harness.EndpointAddrs(db)...), env.Ping(h, "db", harness.EndpointAddrs(web)...))
	})
	checkConnectivity("after a repair")
}
