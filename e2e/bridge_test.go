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

// A host outside any cluster can have bridge networks. Connectivity, isolation, egress, restarts
// and repairs work as they do for overlays.
func TestStandaloneBridgeNetworks(t *testing.T) {
	t.Parallel()
	env := startHosts(t, cluster.Config{Managers: 1, Workers: 1, Lab: lab.Config{IPv6: true}})
	h, outside := env.Host(1), env.Host(2)
	env.serve(outside)
	env.heddleFails(h, 1, []string{"not in a cluster", "heddle init"}, "attach", "web", "--network", "here")
	for _, what := range []string{"network", "endpoint"} {
		if all := env.heddle(h, what, "ls", "-q"); all != "" {
			t.Errorf("a host without networks lists %q", all)
		}
	}
	env.heddleFails(h, 1, []string{`network "here" not found`}, "network", "inspect", "here")
	env.heddle(h, "network", "create", "here", "-d", "bridge", "--ipv6")
	env.heddle(h, "network", "create", "there", "-d", "bridge", "--ipv6")
	env.heddle(h, "network", "create", "closed", "-d", "bridge", "--internal")
	env.heddleFails(h, 1, []string{"requires a cluster", "-d bridge"}, "network", "create", "blue")
	env.heddleFails(h, 1, []string{"already exists"}, "network", "create", "here", "-d", "bridge")

	web := env.attach(h, "web", "here", "-p", "8080:80")
	db := env.attach(h, "db", "here", "--ip", "10.96.0.77")
	far, shut := env.attach(h, "far", "there"), env.attach(h, "shut", "closed")
	env.serveIn(h, "web")
	checkConnectivity := func(when string) {
		t.Helper()
		env.checkReachable(h, "web", db)
		env.checkReachable(h, "db", web)
		for _, e := range []cluster.Endpoint{far, shut} {
			for _, at := range endpointAddrs(e) {
				if err := env.ping(h, "web", at); err == nil {
					t.Errorf("%s: web reaches %s at %s, which is in another network", when, e.Name, at)
				}
			}
		}
		env.checkResolves(h, "db", "web", web)
		for _, to := range []string{outside.Addr().String(), "[" + outside.Addr6().String() + "]"} {
			if output, err := env.fetch(h, "web", to); err != nil {
				t.Errorf("%s: web cannot reach the external address %s: %q, %v", when, to, output, err)
			}
		}
		if output, err := env.fetch(h, "shut", outside.Addr().String()); err == nil {
			t.Errorf("%s: shut has egress from an internal network: %q", when, output)
		}
		env.checkHTTPResponse(outside, "", h.Addr().String()+":8080", "web", outside.Addr().String())
		env.checkHTTPResponse(outside, "", "["+h.Addr6().String()+"]:8080", "web", outside.Addr6().String())
		env.checkHTTPResponse(h, "web", h.Addr().String()+":8080", "web", "") // hairpin
	}
	checkConnectivity("initially")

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
			return fmt.Errorf("before: %s, after: %s, error: %w", before, after, err)
		}
		return nil
	})
	checkConnectivity("after a restart")

	env.runInNetwork(h, "here", "ip link del br0")
	env.waitFor(testenv.Timeout, "the deleted bridge is recreated", func(context.Context) error {
		return errors.Join(env.ping(h, "web", endpointAddrs(db)...), env.ping(h, "db", endpointAddrs(web)...))
	})
	if output, err := env.fetch(h, "web", outside.Addr().String()); err != nil {
		t.Errorf("web has no egress after the repair: %q, %v", output, err)
	}
	env.checkHTTPResponse(outside, "", h.Addr().String()+":8080", "web", outside.Addr().String())

	env.checkHostAndNoneNetworks(h)
	env.checkICCDisabled(h, outside)
	env.checkHostIPOptions(h, outside)

	env.heddleFails(h, 1, []string{"in use by db, web", "detach"}, "network", "rm", "here")
	for _, name := range []string{"web", "db", "far", "shut"} {
		env.heddle(h, "detach", name)
	}
	env.heddle(h, "network", "rm", "here", "there", "closed", "host", "none", "apart", "behind")
	if all := strings.TrimSpace(env.heddle(h, "network", "ls", "-q")); all != "" {
		t.Errorf("networks are left: %s", all)
	}
	env.heddle(h, "init", "--advertise-addr", h.Addr().String())
}

// checkHostAndNoneNetworks tests the networks "host" and "none" on a standalone node. The first
// changes nothing, the second provides only a loopback interface, and neither supports published
// ports or services.
func (env testEnv) checkHostAndNoneNetworks(h *lab.Host) {
	env.t.Helper()
	snapshot := func(in ...string) string {
		env.t.Helper()
		out, err := h.Output(env.t.Context(), append(in, "sh", "-c", "ip -o addr; ip route; nft -s list ruleset")...)
		if err != nil {
			env.t.Fatal(err)
		}
		return out
	}
	before := snapshot()
	if output := env.heddle(h, "attach", "agent", "--network", "host"); strings.TrimSpace(output) != "agent on this host" {
		env.t.Errorf("attaching to the host network printed %q", output)
	}
	if after := snapshot(); after != before {
		env.t.Errorf("attaching to the host network changed the host:\n%s\nbefore:\n%s", after, before)
	}
	readNetns := []string{"readlink", "/proc/self/ns/net"}
	hostNetns, err := h.Output(env.t.Context(), readNetns...)
	if got := env.heddle(h, append([]string{"run", "--network", "host", "--"}, readNetns...)...); err != nil || got != strings.TrimSpace(hostNetns) {
		env.t.Errorf("a command on the host network ran in namespace %s, want %s (%v)", got, hostNetns, err)
	}
	env.heddle(h, "attach", "job", "--network", "none")
	if output := env.heddle(h, "status"); !strings.Contains(output, "agent") || strings.Contains(output, "00:00:00") {
		env.t.Errorf("status omits the workload or shows an empty MAC address: %s", output)
	}
	links, err := h.Output(env.t.Context(), inNetns("job", []string{"ip", "-o", "link"})...)
	if err != nil || strings.Count(links, "\n") > 1 || !strings.Contains(links, "lo: <LOOPBACK,UP") {
		env.t.Errorf("links in the none network: got %q, %v; want only loopback", links, err)
	}
	for _, network := range []string{"host", "none"} {
		env.heddleFails(h, 1, []string{"cannot publish ports"}, "attach", "other", "--network", network, "-p", "80:80")
		env.heddleFails(h, 1, []string{"--service"}, "attach", "other", "--network", network, "--service", "shop")
		env.heddleFails(h, 1, []string{"creates no interface"}, "attach", "other", "--network", network, "--ip", "10.0.0.1")
	}
	env.heddleFails(h, 1, []string{"cannot also be attached"}, "attach", "job", "--network", "here")
	env.heddleFails(h, 1, []string{"cannot also be attached"}, "attach", "web", "--network", "host")
	for _, e := range []string{"agent", "job"} {
		if env.endpoint(h, e).State != "ready" {
			env.t.Errorf("%s is not listed as ready: %+v", e, env.endpoint(h, e))
		}
		env.heddle(h, "detach", e)
	}
	if after := snapshot(); after != before {
		env.t.Errorf("detaching from the host network changed the host:\n%s\nbefore:\n%s", after, before)
	}
}

// checkICCDisabled tests that with icc=false, workloads cannot reach each other but still have
// egress.
func (env testEnv) checkICCDisabled(h, outside *lab.Host) {
	env.t.Helper()
	env.heddleFails(h, 2, []string{"host_ipv4, host_ipv6, icc"}, "network", "create", "apart", "-d", "bridge", "-o", "icy=false")
	env.heddle(h, "network", "create", "apart", "-d", "bridge", "-o", "com.docker.network.bridge.enable_icc=false")
	env.heddle(h, "attach", "one", "--network", "apart")
	env.heddle(h, "attach", "two", "--network", "apart")
	two := env.endpoint(h, "two").IPv4.Addr()
	if err := env.ping(h, "one", two); err == nil {
		env.t.Error("one reaches two with icc=false")
	}
	env.heddle(h, "resolve", "two", "--network", "apart")
	if output, err := env.fetch(h, "one", outside.Addr().String()); err != nil {
		env.t.Errorf("workload one has no egress: %q, %v", output, err)
	}
	env.heddle(h, "detach", "one")
	env.heddle(h, "detach", "two")
}

// checkHostIPOptions tests a network that uses a secondary host address for SNAT and publishes its
// ports only on that address.
func (env testEnv) checkHostIPOptions(h, outside *lab.Host) {
	env.t.Helper()
	const second = "192.168.77.99"
	env.sh(h, "ip addr add "+second+"/24 dev eth0")
	output := env.heddle(h, "network", "create", "behind", "-d", "bridge", "-o", "com.docker.network.host_ipv4="+second,
		"-o", "com.docker.network.bridge.host_binding_ipv4="+second, "-o", "com.docker.network.bridge.name=br-app")
	env.heddle(h, "attach", "shy", "--network", "behind", "-p", "8088:80")
	env.serveIn(h, "shy")
	if got, err := env.httpGet(h, "shy", outside.Addr().String()); err != nil || !strings.HasSuffix(got, " asked by "+second) {
		env.t.Errorf("the external server responded %q, %v; want source %s", got, err, second)
	}
	env.checkHTTPResponse(outside, "", second+":8088", "shy", outside.Addr().String())
	if got, err := env.httpGet(outside, "", h.Addr().String()+":8088"); err == nil {
		env.t.Errorf("the port is also open on the host's primary address: %q", got)
	}
	env.heddle(h, "detach", "shy")
	env.t.Log(output)
}
