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

// A host outside any cluster can have bridge networks. Connectivity, isolation, egress, restarts
// and repairs work as they do for overlays.
func TestStandaloneBridgeNetworks(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 1, Lab: lab.Config{IPv6: true}})
	h, outside := env.Host(1), env.Host(2)
	env.Serve(outside)
	env.HeddleFails(h, 1, []string{"not in a cluster", "heddle init"}, "attach", "web", "--network", "here")
	for _, what := range []string{"network", "endpoint"} {
		if all := env.Heddle(h, what, "ls", "-q"); all != "" {
			t.Errorf("a host without networks lists %q", all)
		}
	}
	env.HeddleFails(h, 1, []string{`network "here" not found`}, "network", "inspect", "here")
	env.Heddle(h, "network", "create", "here", "-d", "bridge", "--ipv6")
	env.Heddle(h, "network", "create", "there", "-d", "bridge", "--ipv6")
	env.Heddle(h, "network", "create", "closed", "-d", "bridge", "--internal")
	env.HeddleFails(h, 1, []string{"requires a cluster", "-d bridge"}, "network", "create", "blue")
	env.HeddleFails(h, 1, []string{"already exists"}, "network", "create", "here", "-d", "bridge")

	web := env.Attach(h, "web", "here", "-p", "8080:80")
	db := env.Attach(h, "db", "here", "--ip", "10.96.0.77")
	far, shut := env.Attach(h, "far", "there"), env.Attach(h, "shut", "closed")
	env.ServeIn(h, "web")
	checkConnectivity := func(when string) {
		t.Helper()
		env.CheckReachable(h, "web", db)
		env.CheckReachable(h, "db", web)
		for _, e := range []cluster.Endpoint{far, shut} {
			for _, at := range harness.EndpointAddrs(e) {
				if err := env.Ping(h, "web", at); err == nil {
					t.Errorf("%s: web reaches %s at %s, which is in another network", when, e.Name, at)
				}
			}
		}
		env.CheckResolves(h, "db", "web", web)
		for _, to := range []string{outside.Addr().String(), "[" + outside.Addr6().String() + "]"} {
			if output, err := env.Fetch(h, "web", to); err != nil {
				t.Errorf("%s: web cannot reach the external address %s: %q, %v", when, to, output, err)
			}
		}
		if output, err := env.Fetch(h, "shut", outside.Addr().String()); err == nil {
			t.Errorf("%s: shut has egress from an internal network: %q", when, output)
		}
		env.CheckHTTPResponse(outside, "", h.Addr().String()+":8080", "web", outside.Addr().String())
		env.CheckHTTPResponse(outside, "", "["+h.Addr6().String()+"]:8080", "web", outside.Addr6().String())
		env.CheckHTTPResponse(h, "web", h.Addr().String()+":8080", "web", "") // hairpin
	}
	checkConnectivity("initially")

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
			return fmt.Errorf("before: %s, after: %s, error: %w", before, after, err)
		}
		return nil
	})
	checkConnectivity("after a restart")

	env.RunInNetwork(h, "here", "ip link del br0")
	env.WaitFor(testenv.Timeout, "the deleted bridge is recreated", func(context.Context) error {
		return errors.Join(env.Ping(h, "web", harness.EndpointAddrs(db)...), env.Ping(h, "db", harness.EndpointAddrs(web)...))
	})
	if output, err := env.Fetch(h, "web", outside.Addr().String()); err != nil {
		t.Errorf("web has no egress after the repair: %q, %v", output, err)
	}
	env.CheckHTTPResponse(outside, "", h.Addr().String()+":8080", "web", outside.Addr().String())

	checkHostAndNoneNetworks(env, h)
	checkICCDisabled(env, h, outside)
	checkHostIPOptions(env, h, outside)

	env.HeddleFails(h, 1, []string{"in use by db, web", "detach"}, "network", "rm", "here")
	for _, name := range []string{"web", "db", "far", "shut"} {
		env.Heddle(h, "detach", name)
	}
	env.Heddle(h, "network", "rm", "here", "there", "closed", "host", "none", "apart", "behind")
	if all := strings.TrimSpace(env.Heddle(h, "network", "ls", "-q")); all != "" {
		t.Errorf("networks are left: %s", all)
	}
	env.Heddle(h, "init", "--advertise-addr", h.Addr().String())
}

// checkHostAndNoneNetworks tests the networks "host" and "none" on a standalone node. The first
// changes nothing, the second provides only a loopback interface, and neither supports published
// ports or services.
func checkHostAndNoneNetworks(env harness.Env, h *lab.Host) {
	env.T.Helper()
	snapshot := func(in ...string) string {
		env.T.Helper()
		out, err := h.Output(env.T.Context(), append(in, "sh", "-c", "ip -o addr; ip route; nft -s list ruleset")...)
		if err != nil {
			env.T.Fatal(err)
		}
		return out
	}
	before := snapshot()
	if output := env.Heddle(h, "attach", "agent", "--network", "host"); strings.TrimSpace(output) != "agent on this host" {
		env.T.Errorf("attaching to the host network printed %q", output)
	}
	if after := snapshot(); after != before {
		env.T.Errorf("attaching to the host network changed the host:\n%s\nbefore:\n%s", after, before)
	}
	readNetns := []string{"readlink", "/proc/self/ns/net"}
	hostNetns, err := h.Output(env.T.Context(), readNetns...)
	if got := env.Heddle(h, append([]string{"run", "--network", "host", "--"}, readNetns...)...); err != nil || got != strings.TrimSpace(hostNetns) {
		env.T.Errorf("a command on the host network ran in namespace %s, want %s (%v)", got, hostNetns, err)
	}
	env.Heddle(h, "attach", "job", "--network", "none")
	if output := env.Heddle(h, "status"); !strings.Contains(output, "agent") || strings.Contains(output, "00:00:00") {
		env.T.Errorf("status omits the workload or shows an empty MAC address: %s", output)
	}
	links, err := h.Output(env.T.Context(), harness.InNetns("job", []string{"ip", "-o", "link"})...)
	if err != nil || strings.Count(links, "\n") > 1 || !strings.Contains(links, "lo: <LOOPBACK,UP") {
		env.T.Errorf("links in the none network: got %q, %v; want only loopback", links, err)
	}
	for _, network := range []string{"host", "none"} {
		env.HeddleFails(h, 1, []string{"cannot publish ports"}, "attach", "other", "--network", network, "-p", "80:80")
		env.HeddleFails(h, 1, []string{"--service"}, "attach", "other", "--network", network, "--service", "shop")
		env.HeddleFails(h, 1, []string{"creates no interface"}, "attach", "other", "--network", network, "--ip", "10.0.0.1")
	}
	env.HeddleFails(h, 1, []string{"cannot also be attached"}, "attach", "job", "--network", "here")
	env.HeddleFails(h, 1, []string{"cannot also be attached"}, "attach", "web", "--network", "host")
	for _, e := range []string{"agent", "job"} {
		if env.Endpoint(h, e).State != "ready" {
			env.T.Errorf("%s is not listed as ready: %+v", e, env.Endpoint(h, e))
		}
		env.Heddle(h, "detach", e)
	}
	if after := snapshot(); after != before {
		env.T.Errorf("detaching from the host network changed the host:\n%s\nbefore:\n%s", after, before)
	}
}

// checkICCDisabled tests that with icc=false, workloads cannot reach each other but still have
// egress.
func checkICCDisabled(env harness.Env, h, outside *lab.Host) {
	env.T.Helper()
	env.HeddleFails(h, 2, []string{"host_ipv4, host_ipv6, icc"}, "network", "create", "apart", "-d", "bridge", "-o", "icy=false")
	env.Heddle(h, "network", "create", "apart", "-d", "bridge", "-o", "com.docker.network.bridge.enable_icc=false")
	env.Heddle(h, "attach", "one", "--network", "apart")
	env.Heddle(h, "attach", "two", "--network", "apart")
	two := env.Endpoint(h, "two").IPv4.Addr()
	if err := env.Ping(h, "one", two); err == nil {
		env.T.Error("one reaches two with icc=false")
	}
	env.Heddle(h, "resolve", "two", "--network", "apart")
	if output, err := env.Fetch(h, "one", outside.Addr().String()); err != nil {
		env.T.Errorf("workload one has no egress: %q, %v", output, err)
	}
	env.Heddle(h, "detach", "one")
	env.Heddle(h, "detach", "two")
}

// checkHostIPOptions tests a network that uses a secondary host address for SNAT and publishes its
// ports only on that address.
func checkHostIPOptions(env harness.Env, h, outside *lab.Host) {
	env.T.Helper()
	const second = "192.168.77.99"
	env.Sh(h, "ip addr add "+second+"/24 dev eth0")
	output := env.Heddle(h, "network", "create", "behind", "-d", "bridge", "-o", "com.docker.network.host_ipv4="+second,
		"-o", "com.docker.network.bridge.host_binding_ipv4="+second, "-o", "com.docker.network.bridge.name=br-app")
	env.Heddle(h, "attach", "shy", "--network", "behind", "-p", "8088:80")
	env.ServeIn(h, "shy")
	if got, err := env.HTTPGet(h, "shy", outside.Addr().String()); err != nil || !strings.HasSuffix(got, " asked by "+second) {
		env.T.Errorf("the external server responded %q, %v; want source %s", got, err, second)
	}
	env.CheckHTTPResponse(outside, "", second+":8088", "shy", outside.Addr().String())
	if got, err := env.HTTPGet(outside, "", h.Addr().String()+":8088"); err == nil {
		env.T.Errorf("the port is also open on the host's primary address: %q", got)
	}
	env.Heddle(h, "detach", "shy")
	env.T.Log(output)
}
