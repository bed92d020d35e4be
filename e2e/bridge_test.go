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
	w := startHosts(t, cluster.Config{Managers: 1, Workers: 1, Lab: lab.Config{IPv6: true}})
	h, outside := w.Host(1), w.Host(2)
	w.serve(outside)
	w.refused(h, 1, []string{"not in a cluster", "heddle init"}, "attach", "web", "--network", "here")
	for _, what := range []string{"network", "endpoint"} {
		if all := w.ok(h, what, "ls", "-q"); all != "" {
			t.Errorf("a host without networks lists %q", all)
		}
	}
	w.refused(h, 1, []string{`network "here" not found`}, "network", "inspect", "here")
	w.ok(h, "network", "create", "here", "-d", "bridge", "--ipv6")
	w.ok(h, "network", "create", "there", "-d", "bridge", "--ipv6")
	w.ok(h, "network", "create", "closed", "-d", "bridge", "--internal")
	w.refused(h, 1, []string{"requires a cluster", "-d bridge"}, "network", "create", "blue")
	w.refused(h, 1, []string{"already exists"}, "network", "create", "here", "-d", "bridge")

	web := w.attach(h, "web", "here", "-p", "8080:80")
	db := w.attach(h, "db", "here", "--ip", "10.96.0.77")
	far, shut := w.attach(h, "far", "there"), w.attach(h, "shut", "closed")
	w.serveIn(h, "web")
	works := func(when string) {
		t.Helper()
		w.reaches(h, "web", db)
		w.reaches(h, "db", web)
		for _, e := range []cluster.Endpoint{far, shut} {
			for _, at := range addrs(e) {
				if err := w.ping(h, "web", at); err == nil {
					t.Errorf("%s: web reaches %s at %s, which is in another network", when, e.Name, at)
				}
			}
		}
		w.names(h, "db", "web", web)
		for _, to := range []string{outside.Addr().String(), "[" + outside.Addr6().String() + "]"} {
			if said, err := w.fetches(h, "web", to); err != nil {
				t.Errorf("%s: web cannot reach the external address %s: %q, %v", when, to, said, err)
			}
		}
		if said, err := w.fetches(h, "shut", outside.Addr().String()); err == nil {
			t.Errorf("%s: shut has egress from an internal network: %q", when, said)
		}
		w.answered(outside, "", h.Addr().String()+":8080", "web", outside.Addr().String())
		w.answered(outside, "", "["+h.Addr6().String()+"]:8080", "web", outside.Addr6().String())
		w.answered(h, "web", h.Addr().String()+":8080", "web", "") // hairpin
	}
	works("initially")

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
			return fmt.Errorf("before: %s, after: %s, error: %w", before, after, err)
		}
		return nil
	})
	works("after a restart")

	w.inNetwork(h, "here", "ip link del br0")
	w.soon(testenv.Timeout, "the deleted bridge is recreated", func(context.Context) error {
		return errors.Join(w.ping(h, "web", addrs(db)...), w.ping(h, "db", addrs(web)...))
	})
	if said, err := w.fetches(h, "web", outside.Addr().String()); err != nil {
		t.Errorf("web has no egress after the repair: %q, %v", said, err)
	}
	w.answered(outside, "", h.Addr().String()+":8080", "web", outside.Addr().String())

	w.checkHostAndNoneNetworks(h)
	w.checkICCDisabled(h, outside)
	w.checkHostIPOptions(h, outside)

	w.refused(h, 1, []string{"in use by db, web", "detach"}, "network", "rm", "here")
	for _, name := range []string{"web", "db", "far", "shut"} {
		w.ok(h, "detach", name)
	}
	w.ok(h, "network", "rm", "here", "there", "closed", "host", "none", "apart", "behind")
	if all := strings.TrimSpace(w.ok(h, "network", "ls", "-q")); all != "" {
		t.Errorf("networks are left: %s", all)
	}
	w.ok(h, "init", "--advertise-addr", h.Addr().String())
}

// checkHostAndNoneNetworks tests the networks "host" and "none" on a standalone node. The first
// changes nothing, the second provides only a loopback interface, and neither supports published
// ports or services.
func (w world) checkHostAndNoneNetworks(h *lab.Host) {
	w.t.Helper()
	has := func(in ...string) string {
		w.t.Helper()
		out, err := h.Output(w.t.Context(), append(in, "sh", "-c", "ip -o addr; ip route; nft -s list ruleset")...)
		if err != nil {
			w.t.Fatal(err)
		}
		return out
	}
	before := has()
	if said := w.ok(h, "attach", "agent", "--network", "host"); strings.TrimSpace(said) != "agent on this host" {
		w.t.Errorf("attaching to the host network printed %q", said)
	}
	if after := has(); after != before {
		w.t.Errorf("attaching to the host network changed the host:\n%s\nbefore:\n%s", after, before)
	}
	where := []string{"readlink", "/proc/self/ns/net"}
	self, err := h.Output(w.t.Context(), where...)
	if there := w.ok(h, append([]string{"run", "--network", "host", "--"}, where...)...); err != nil || there != strings.TrimSpace(self) {
		w.t.Errorf("a command on the host network ran in namespace %s, want %s (%v)", there, self, err)
	}
	w.ok(h, "attach", "job", "--network", "none")
	if said := w.ok(h, "status"); !strings.Contains(said, "agent") || strings.Contains(said, "00:00:00") {
		w.t.Errorf("status omits the workload or shows an empty MAC address: %s", said)
	}
	links, err := h.Output(w.t.Context(), in("job", []string{"ip", "-o", "link"})...)
	if err != nil || strings.Count(links, "\n") > 1 || !strings.Contains(links, "lo: <LOOPBACK,UP") {
		w.t.Errorf("links in the none network: got %q, %v; want only loopback", links, err)
	}
	for _, network := range []string{"host", "none"} {
		w.refused(h, 1, []string{"cannot publish ports"}, "attach", "other", "--network", network, "-p", "80:80")
		w.refused(h, 1, []string{"--service"}, "attach", "other", "--network", network, "--service", "shop")
		w.refused(h, 1, []string{"creates no interface"}, "attach", "other", "--network", network, "--ip", "10.0.0.1")
	}
	w.refused(h, 1, []string{"cannot also be attached"}, "attach", "job", "--network", "here")
	w.refused(h, 1, []string{"cannot also be attached"}, "attach", "web", "--network", "host")
	for _, e := range []string{"agent", "job"} {
		if w.endpoint(h, e).State != "ready" {
			w.t.Errorf("%s is not listed as ready: %+v", e, w.endpoint(h, e))
		}
		w.ok(h, "detach", e)
	}
	if after := has(); after != before {
		w.t.Errorf("detaching from the host network changed the host:\n%s\nbefore:\n%s", after, before)
	}
}

// checkICCDisabled tests that with icc=false, workloads cannot reach each other but still have
// egress.
func (w world) checkICCDisabled(h, outside *lab.Host) {
	w.t.Helper()
	w.refused(h, 2, []string{"host_ipv4, host_ipv6, icc"}, "network", "create", "apart", "-d", "bridge", "-o", "icy=false")
	w.ok(h, "network", "create", "apart", "-d", "bridge", "-o", "com.docker.network.bridge.enable_icc=false")
	w.ok(h, "attach", "one", "--network", "apart")
	w.ok(h, "attach", "two", "--network", "apart")
	two := w.endpoint(h, "two").IPv4.Addr()
	if err := w.ping(h, "one", two); err == nil {
		w.t.Error("one reaches two with icc=false")
	}
	w.ok(h, "resolve", "two", "--network", "apart")
	if said, err := w.fetches(h, "one", outside.Addr().String()); err != nil {
		w.t.Errorf("workload one has no egress: %q, %v", said, err)
	}
	w.ok(h, "detach", "one")
	w.ok(h, "detach", "two")
}

// checkHostIPOptions tests a network that uses a secondary host address for SNAT and publishes its
// ports only on that address.
func (w world) checkHostIPOptions(h, outside *lab.Host) {
	w.t.Helper()
	const second = "192.168.77.99"
	w.sh(h, "ip addr add "+second+"/24 dev eth0")
	said := w.ok(h, "network", "create", "behind", "-d", "bridge", "-o", "com.docker.network.host_ipv4="+second,
		"-o", "com.docker.network.bridge.host_binding_ipv4="+second, "-o", "com.docker.network.bridge.name=br-app")
	w.ok(h, "attach", "shy", "--network", "behind", "-p", "8088:80")
	w.serveIn(h, "shy")
	if got, err := w.get(h, "shy", outside.Addr().String()); err != nil || !strings.HasSuffix(got, " asked by "+second) {
		w.t.Errorf("the external server responded %q, %v; want source %s", got, err, second)
	}
	w.answered(outside, "", second+":8088", "shy", outside.Addr().String())
	if got, err := w.get(outside, "", h.Addr().String()+":8088"); err == nil {
		w.t.Errorf("the port is also open on the host's primary address: %q", got)
	}
	w.ok(h, "detach", "shy")
	w.t.Log(said)
}
