//go:build linux

package networks

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

func TestFiveHostsJoin(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	for _, h := range env.Hosts() {
		var nodes []cluster.Node
		env.WaitFor(testenv.Timeout, h.Name()+" sees all nodes ready", func(ctx context.Context) error {
			if err := env.JSON(ctx, h, &nodes, "node", "ls", "--format", "json"); err != nil {
				return err
			}
			ready := 0
			for _, n := range nodes {
				if n.Self != (n.Name == h.Name()) {
					return fmt.Errorf("node %s has Self=%v", n.Name, n.Self)
				}
				if n.Status == "ready" {
					ready++
				}
			}
			if ready != 5 {
				return fmt.Errorf("%d nodes are ready", ready)
			}
			return nil
		})
	}
}

func TestHTTPFromEveryHostDualStack(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	net := env.CreateNetwork(env.Host(1), "--ipv6")
	web := env.Attach(env.Host(4), "web", net)
	r, out, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	p, err := env.Host(4).Start(lab.Command{Args: harness.InNetns("web", probe.Args("serve", "-text", "it works")), Stdout: out})
	out.Close()
	if err != nil {
		t.Fatal(err)
	}
	defer p.Kill()
	if _, err := r.Read(make([]byte, 80)); err != nil {
		t.Fatal("the server did not start:", err)
	}
	for _, h := range env.Hosts() {
		for _, url := range []string{"http://" + web.IPv4.Addr().String(), "http://[" + web.IPv6.Addr().String() + "]"} {
			got, err := h.Output(t.Context(), append([]string{"heddle", "run", "--network", net, "--"}, probe.Args("fetch", url)...)...)
			if err != nil || !strings.Contains(got, "it works") {
				t.Errorf("%s fetched %q from %s: %v", h.Name(), got, url, err)
			}
		}
	}
}

// A workload is reachable as soon as attach returns: the first packet passes in both directions.
//
//heddle:tier core
func TestFirstPacketsPass(t *testing.T) {
	env := harness.SharedCluster(t)
	net := env.CreateNetwork(env.Host(1), "--ipv6")
	observers := []*lab.Host{env.Host(2), env.Host(5)}
	seen := map[*lab.Host]cluster.Endpoint{}
	for _, h := range observers {
		seen[h] = env.Attach(h, "observer", net)
	}
	lost, sent := 0, 0
	try := func(h *lab.Host, workload string, to cluster.Endpoint) {
		for _, a := range harness.EndpointAddrs(to) {
			sent++
			if err := env.Ping(h, workload, a); err != nil {
				lost++
				t.Log(err)
			}
		}
	}
	for i := range 15 {
		h := env.Hosts()[i%5]
		name := fmt.Sprintf("w%d", i)
		e := env.Attach(h, name, net)
		for _, o := range observers {
			if o != h {
				try(o, "observer", e)
				try(h, name, seen[o])
			}
		}
	}
	if sent < 90 || lost > 0 {
		t.Errorf("%d of %d first packets were lost", lost, sent)
	}
}

func TestNothingIsLearnedOrFlooded(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	net := env.CreateNetwork(env.Host(1), "--ipv6")
	a := env.Attach(env.Host(1), "a", net)
	env.Attach(env.Host(2), "b", net)
	var rows []cluster.Network
	env.HeddleJSON(env.Host(2), &rows, "network", "inspect", net)
	if len(rows) != 1 || rows[0].Namespace == "" || rows[0].Device == "" || rows[0].Bridge == "" {
		t.Fatalf("network inspect on a participant returned %+v", rows)
	}
	n := rows[0]
	show := func(args ...string) string {
		t.Helper()
		out, err := env.Host(2).Output(t.Context(), harness.InNetns(n.Namespace, args)...)
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	fdb := show("bridge", "fdb", "show", "dev", n.Device)
	self := fmt.Sprintf("%s dst %s", a.MAC, env.Host(1).Addr())
	if !strings.Contains(fdb, self) || !strings.Contains(fdb, "permanent") || strings.Count(fdb, a.MAC) != 2 {
		t.Errorf("want FDB entries %q for both self and master, got:\n%s", self, fdb)
	}
	if strings.Contains(fdb, "00:00:00:00:00:00") {
		t.Errorf("the FDB has a flood list:\n%s", fdb)
	}
	link := show("ip", "-d", "link", "show", n.Device)
	for _, want := range []string{"nolearning", "learning off", "flood off", "neigh_suppress on", fmt.Sprintf("local %s", env.Host(2).Addr())} {
		if !strings.Contains(link, want) {
			t.Errorf("the VXLAN device does not have %q:\n%s", want, link)
		}
	}
	neigh := show("ip", "neigh", "show", "nud", "permanent")
	for _, addr := range harness.EndpointAddrs(a) {
		if !strings.Contains(neigh, fmt.Sprintf("%s dev %s lladdr %s", addr, n.Bridge, a.MAC)) {
			t.Errorf("no permanent neighbor entry for %s:\n%s", addr, neigh)
		}
	}
	env.Heddle(env.Host(1), "detach", "a")
	env.WaitFor(testenv.Timeout, "the FDB entries are removed with the workload", func(ctx context.Context) error {
		if fdb := show("bridge", "fdb", "show", "dev", n.Device); strings.Contains(fdb, a.MAC) {
			return fmt.Errorf("%s", fdb)
		}
		return nil
	})
}

func TestAttachExistingNamespace(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	h := env.Host(3)
	net := env.CreateNetwork(h, "--ipv6")
	peer := env.Attach(env.Host(4), "peer", net)
	if err := h.Run(t.Context(), "ip", "netns", "add", "theirs"); err != nil {
		t.Fatal(err)
	}
	defer h.Run(context.Background(), "ip", "netns", "del", "theirs")
	env.Attach(h, "by-path", net, "--netns", "/run/netns/theirs")
	env.CheckReachable(h, "theirs", peer)

	p, err := h.Start(lab.Command{Args: harness.InNetns("theirs", []string{"sleep", "100"})})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Kill()
	net2 := env.CreateNetwork(h)
	e := env.Attach(h, "by-pid", net2, "--pid", fmt.Sprint(p.PID()))
	if e.Interface != "eth1" {
		t.Errorf("the second interface in the namespace is %q, want eth1", e.Interface)
	}
	env.Heddle(h, "detach", "by-path")
	env.Heddle(h, "detach", "by-pid")
	if err := h.Run(t.Context(), "ip", "netns", "exec", "theirs", "true"); err != nil {
		t.Error("detach removed a namespace that heddle did not create:", err)
	}
	if out, _ := h.Output(t.Context(), harness.InNetns("theirs", []string{"ls", "/sys/class/net"})...); strings.TrimSpace(out) != "lo" {
		t.Errorf("interfaces after detach: %q, want only lo", out)
	}
}

//heddle:tier core
func TestAttachIsIdempotent(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	net := env.CreateNetwork(env.Host(1))
	first := env.Attach(env.Host(4), "web", net)
	if again := env.Attach(env.Host(4), "web", net); again != first {
		t.Errorf("the second attach returned %+v, want %+v", again, first)
	}
}

//heddle:tier core
func TestRunCleansUp(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	h := env.Host(5)
	net := env.CreateNetwork(h)
	if out, err := h.Output(t.Context(), "heddle", "run", "--network", net, "--name", "short", "--", "ip", "-o", "-4", "addr", "show", "dev", "eth0"); err != nil || !strings.Contains(out, "inet ") {
		t.Errorf("the command printed %q, %v; want an IPv4 address", out, err)
	}
	env.AwaitWorkloadRemoved(h, "short")
	err := h.Run(t.Context(), "heddle", "run", "--network", net, "--", "sh", "-c", "exit 7")
	if e, ok := err.(*lab.ExitError); !ok || e.Code != 7 {
		t.Errorf("got %v, want exit code 7", err)
	}
	for _, c := range []struct {
		name string
		kill func(*lab.Process) error
	}{
		{"terminated", func(p *lab.Process) error { return p.Signal(15) }},
		{"killed", func(p *lab.Process) error { return p.Signal(9) }},
	} {
		p, err := h.Start(lab.Command{Args: []string{"heddle", "run", "--network", net, "--name", c.name, "--", "sleep", "100"}})
		if err != nil {
			t.Fatal(err)
		}
		env.WaitFor(testenv.Timeout, c.name+" is attached", func(context.Context) error {
			if env.Endpoint(h, c.name).State != "ready" {
				return fmt.Errorf("not ready")
			}
			return nil
		})
		if err := c.kill(p); err != nil {
			t.Fatal(err)
		}
		_ = p.Wait(t.Context())
		env.AwaitWorkloadRemoved(h, c.name)
	}
}

func TestStaticAddresses(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	h := env.Host(4)
	net := env.CreateNetwork(h, "--ipv6", "--subnet", "10.20.0.0/24")
	first := env.Attach(h, "first", net)
	if !strings.HasPrefix(first.IPv4.String(), "10.20.0.") {
		t.Errorf("address %s is not in the requested subnet", first.IPv4)
	}
	env.Heddle(h, "detach", "first")
	again := env.Attach(h, "asked", net, "--ip", first.IPv4.Addr().String(), "--mac", "02:00:00:00:be:ef", "--ifname", "net7")
	if again.IPv4 != first.IPv4 || again.MAC != "02:00:00:00:be:ef" || again.Interface != "net7" {
		t.Errorf("asked for %s 02:00:00:00:be:ef net7, got %+v", first.IPv4, again)
	}
	env.HeddleFails(h, 1, []string{first.IPv4.Addr().String()}, "attach", "late", "--network", net, "--ip", first.IPv4.Addr().String())
}

func TestSocketAndDataDirAreRootOnly(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	st, err := os.Stat(env.Host(1).Path("/run/heddle/heddle.sock"))
	if err != nil {
		t.Fatal(err)
	}
	if st.Mode().Perm() != 0o600 {
		t.Errorf("the socket has mode %o, want 600", st.Mode().Perm())
	}
	st, err = os.Stat(filepath.Dir(env.Host(1).Path("/var/lib/heddle/x")))
	if err != nil || st.Mode().Perm() != 0o700 {
		t.Errorf("the data directory has mode %v (%v), want 0700", st.Mode(), err)
	}
}

func TestStatusShowsPeersPortsAndProbes(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	var s cluster.Status
	env.HeddleJSON(env.Host(5), &s, "status", "--format", "json")
	if !s.Member || s.Role != "worker" || len(s.Peers) != 4 || len(s.Managers) != 3 {
		t.Fatalf("unexpected status: %+v", s)
	}
	ports := fmt.Sprint(s.Ports)
	for _, p := range []string{"5377", "5378", "4789"} {
		if !strings.Contains(ports, p) {
			t.Errorf("status does not list port %s: %s", p, ports)
		}
	}
	env.WaitFor(testenv.Timeout, "each peer has been probed", func(ctx context.Context) error {
		if err := env.JSON(ctx, env.Host(5), &s, "status", "--format", "json"); err != nil {
			return err
		}
		for _, p := range s.Peers {
			if p.State != "alive" || p.LastProbe == "" {
				return fmt.Errorf("%+v", p)
			}
		}
		return nil
	})
}
