//go:build linux

package services

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// floatingCluster has three managers that are eligible for two floating IPs, a worker that runs the
// backend of port 80, and an external client.
type floatingCluster struct {
	harness.Env
	worker, client *lab.Host
}

func TestFloatingIPs(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 3, Workers: 1, Spare: 1, Lab: lab.Config{IPv6: true}})
	m, f := env.Host(1), floatingCluster{env, env.Host(4), env.Host(5)}
	env.Heddle(m, "init", "--advertise-addr", m.Addr().String())
	for i, role := range []string{"manager", "manager", "worker"} {
		env.Heddle(env.Host(i+2), "join", m.Addr().String(), "--token", env.Heddle(m, "token", "create", role, "-q"))
		env.Heddle(m, "node", "update", env.Host(i+1).Name(), "--label-add", "edge=yes")
	}
	for _, h := range env.Managers() {
		env.MarkModified(h)
		env.Sh(h, "echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter")
	}
	env.Heddle(m, "network", "create", "net", "--ipv6")
	env.Heddle(m, "service", "create", "shop", "--network", "net", "--publish", "80:8080", "--publish", "80:8080/udp")
	env.StartBackend(f.worker, "web1", "net")
	for _, a := range harness.FloatingIPs {
		env.Heddle(m, "address", "create", a.String(), "--node-label", "edge=yes")
	}
	for _, step := range []struct {
		name string
		run  func(floatingCluster)
	}{
		{"published ports", floatingCluster.checkServed},
		{"trace", floatingCluster.checkTraces},
		{"invalid addresses", floatingCluster.checkInvalidAddresses},
		{"drain", floatingCluster.checkDrain},
		{"restart", floatingCluster.checkRestart},
		{"partitioned or hung active node", floatingCluster.checkFencing},
		{"lost announcements", floatingCluster.checkLostAnnouncements},
		{"second cluster", floatingCluster.checkSecondCluster},
		{"trace without a majority", floatingCluster.checkTraceWithoutMajority},
		{"removal", floatingCluster.checkRemoval},
	} {
		if !t.Run(step.name, func(t *testing.T) { f.T = t; step.run(f) }) {
			return
		}
	}
}

func (f floatingCluster) mac(h *lab.Host) string {
	return f.Stdout(h, "cat /sys/class/net/eth0/address")
}

// activeNode waits until the client's neighbour table resolves a to a manager other than except, and
// returns that manager.
func (f floatingCluster) activeNode(a netip.Addr, except *lab.Host) (active *lab.Host) {
	f.T.Helper()
	f.Must(harness.Eventually(f.T.Context(), testenv.Timeout, func(context.Context) error {
		entry := f.Stdout(f.client, "ip neigh show "+a.String())
		for _, active = range f.Managers() {
			if active != except && strings.Contains(entry, f.mac(active)) {
				return nil
			}
		}
		return fmt.Errorf("the client's neighbour entry is %q", entry)
	}))
	return active
}

// responders returns the managers that reply to the client's ARP requests or neighbour
// solicitations for a.
func (f floatingCluster) responders(a netip.Addr) (names []string) {
	f.T.Helper()
	match := "arp saddr ip " + a.String()
	if a.Is6() {
		match = "icmpv6 type nd-neighbor-advert ip6 saddr " + a.String()
	}
	seen := f.Stdout(f.client, fmt.Sprintf(`nft 'table netdev seen { set by { type ether_addr; flags dynamic; };
		chain in { type filter hook ingress device eth0 priority 0; %s add @by { ether saddr }; }; }' &&
		ip neigh flush to %[2]s && { ping -c 2 -i 0.2 -W 2 %[2]s; nft list set netdev seen by; nft delete table netdev seen; }`, match, a))
	for _, h := range f.Managers() {
		if strings.Contains(seen, f.mac(h)) {
			names = append(names, h.Name())
		}
	}
	return names
}

func (f floatingCluster) checkServed() {
	for _, a := range harness.FloatingIPs {
		for _, proto := range []string{"tcp", "udp"} {
			f.WaitFor(testenv.Timeout, proto+" to "+a.String(), func(context.Context) error {
				if got := f.Greet(f.client, harness.OnHost, a, "-n", "1", "-proto", proto); got.By["web1"] != 1 {
					return fmt.Errorf("%+v", got)
				}
				return nil
			})
		}
		f.WaitFor(testenv.Timeout, "address ls shows the active node", func(ctx context.Context) error {
			got, err := f.Do(ctx, f.Host(1), "address", "ls", "-f", "address="+a.String(), "--format", "{{.Node}} {{len .Standby}}")
			if want := f.activeNode(a, nil).Name() + " 2"; got != want {
				return fmt.Errorf("%q, %v; want %q", got, err, want)
			}
			return nil
		})
	}
}

// checkTraces traces to a floating IP from a workload and from the client. The managers have a strict
// rp_filter, which must be judged for the interface that announces the address.
func (f floatingCluster) checkTraces() {
	for _, c := range [][2]string{
		{"web1", harness.FloatingIPs[0].String()},
		{f.client.Addr().String(), harness.FloatingIPs[0].String()},
		{f.client.Addr6().String(), harness.FloatingIPs[1].String()},
	} {
		f.WaitFor(harness.SlowTimeout, "trace names the active node", func(ctx context.Context) error {
			got, err := harness.RunTrace(ctx, f.worker, "", "", c[0], c[1], "--port", "80")
			if err != nil {
				return err
			}
			active := f.activeNode(netip.MustParseAddr(c[1]), nil).Name()
			if s := got.There.Stages[0]; s.Name != "floating IP" || s.Node != active || !got.There.Has("published port", active) {
				return fmt.Errorf("the active node is %s, but the path is %+v", active, got.There)
			}
			return nil
		})
	}
}

// checkTraceWithoutMajority stops a majority of the managers. No node is active then.
func (f floatingCluster) checkTraceWithoutMajority() {
	a := harness.FloatingIPs[0]
	last := f.activeNode(a, nil)
	others := slices.DeleteFunc(slices.Clone(f.Managers()), func(h *lab.Host) bool { return h == last })
	f.StopDaemons(others...)
	f.WaitFor(harness.SlowTimeout, "trace finds no active node", func(ctx context.Context) error {
		got, err := harness.RunTrace(ctx, f.worker, "floating IP on "+f.worker.Name(), "", f.client.Addr().String(), a.String(), "--port", "80")
		if err == nil && !strings.Contains(got.There.Fault.Found, "no active node") {
			err = fmt.Errorf("%+v", got.There)
		}
		return err
	})
	f.StartDaemons(others...)
	for _, h := range others {
		f.AwaitRecovered(h)
	}
	f.checkServed()
}

func (f floatingCluster) checkInvalidAddresses() {
	m := f.Host(1)
	for _, a := range []netip.Addr{f.client.Addr(), f.client.Addr6()} {
		f.HeddleFails(m, 1, []string{"in use", f.mac(f.client)}, "address", "create", a.String())
	}
	f.HeddleFails(m, 1, []string{"address of a node"}, "address", "create", m.Addr().String())
	f.HeddleFails(m, 1, []string{"already"}, "address", "create", harness.FloatingIPs[0].String())
	f.HeddleFails(m, 2, []string{"invalid floating IP"}, "address", "create", "224.0.0.1")
	f.HeddleFails(f.worker, 1, []string{"on a manager"}, "address", "create", "192.168.77.241")
	if output := f.Stdout(m, "heddle address create 198.51.100.7 2>&1"); !strings.Contains(output, "not in the subnet of any interface") {
		f.T.Errorf("address create outside the hosts' subnets printed %q, want a warning", output)
	}
	f.Heddle(m, "address", "rm", "198.51.100.7")
	if got := f.Heddle(m, "address", "ls", "-q"); got != "192.168.77.240\nfd77::f0" {
		f.T.Errorf("address ls printed %q", got)
	}
}

// withoutDisruption calls do while the client keeps one connection established and opens new ones
// continuously. No connection may fail, and no SYN may be retransmitted, because that takes a
// second.
func (f floatingCluster) withoutDisruption(a netip.Addr, do func()) {
	f.T.Helper()
	exchange := func(c net.Conn) error {
		_ = c.SetDeadline(time.Now().Add(5 * time.Second))
		_, err := c.Write([]byte("?"))
		if err == nil {
			_, err = c.Read(make([]byte, 200))
		}
		return err
	}
	synRetransmits := func() string { return f.Stdout(f.client, "nstat -asz TcpExtTCPSynRetrans") }
	before, at := synRetransmits(), netip.AddrPortFrom(a, 80).String()
	ctx, stop := context.WithCancel(f.T.Context())
	defer stop()
	start, ended := make(chan struct{}), make(chan error, 1)
	go func() {
		ended <- lab.InNetNS(f.client.Path("/proc/1/ns/net"), func() error {
			established, err := net.DialTimeout("tcp", at, 5*time.Second)
			if close(start); err != nil {
				return err
			}
			defer established.Close()
			for ; ctx.Err() == nil; time.Sleep(time.Millisecond) {
				c, err := net.DialTimeout("tcp", at, 5*time.Second)
				if err == nil {
					err = exchange(c)
					c.Close()
				}
				if err != nil {
					return fmt.Errorf("new connection failed: %w", err)
				}
			}
			return exchange(established)
		})
	}()
	select {
	case <-start:
		do()
	case err := <-ended:
		f.T.Fatal(err)
	}
	stop()
	if err := <-ended; err != nil || synRetransmits() != before {
		f.T.Errorf("connections to %s were disrupted: %v; SYN retransmissions before: %s, after: %s", a, err, before, synRetransmits())
	}
}

func (f floatingCluster) checkDrain() {
	for _, a := range harness.FloatingIPs {
		old := f.activeNode(a, nil)
		f.withoutDisruption(a, func() {
			f.Heddle(old, "node", "update", old.Name(), "--availability", "drain")
			f.activeNode(a, old)
		})
		if events := f.Heddle(old, "events", "--since", "1m", "--until", "0s", "--filter", "kind=address"); !strings.Contains(events, "availability is drain") {
			f.T.Errorf("events do not mention the drain: %q", events)
		}
		f.Heddle(old, "node", "update", old.Name(), "--availability", "active")
		f.checkServed()
	}
}

func (f floatingCluster) checkRestart() {
	a := harness.FloatingIPs[0]
	old := f.activeNode(a, nil)
	f.withoutDisruption(a, func() {
		f.Must(old.KillDaemon())
		f.activeNode(a, old)
		f.Must(old.StartDaemon())
		f.checkServed()
	})
}

// checkFencing checks that a partitioned or hung node stops responding for a floating IP. In both
// cases it is still on the client's segment, and its kernel still has the address.
func (f floatingCluster) checkFencing() {
	checkMoved := func(old *lab.Host) {
		for _, a := range harness.FloatingIPs {
			next := f.activeNode(a, old)
			if got := f.responders(a); !slices.Equal(got, []string{next.Name()}) {
				f.T.Errorf("%v respond for %s after it moved from %s to %s", got, a, old.Name(), next.Name())
			}
		}
	}
	old := f.activeNode(harness.FloatingIPs[0], nil)
	others := slices.DeleteFunc(slices.Clone(f.Managers()), func(h *lab.Host) bool { return h == old })
	f.Must(f.Partition([]*lab.Host{old}, others))
	checkMoved(old)
	f.Must(f.Heal())
	f.checkServed()

	old = f.activeNode(harness.FloatingIPs[0], nil)
	f.Must(old.PauseDaemon())
	defer func() { f.Must(old.ContinueDaemon()); f.checkServed() }()
	checkMoved(old)
}

func (f floatingCluster) checkLostAnnouncements() {
	a := harness.FloatingIPs[0]
	old := f.activeNode(a, nil)
	f.Sh(f.client, fmt.Sprintf(`ip neigh change %[1]s dev eth0 nud reachable && nft 'table arp deaf { chain in { type filter hook input priority 0;
		arp saddr ip %[1]s arp saddr ether != %[2]s numgen inc mod 1000 < 3 drop; }; }'`, a, f.mac(old)))
	f.Must(f.Cut(old))
	f.activeNode(a, old)
	f.Sh(f.client, "nft delete table arp deaf")
	f.Must(f.Heal())
	f.checkServed()
}

func (f floatingCluster) checkSecondCluster() {
	f.Heddle(f.client, "init", "--advertise-addr", f.client.Addr().String())
	for _, a := range harness.FloatingIPs {
		f.HeddleFails(f.client, 1, []string{"in use", f.mac(f.activeNode(a, nil))}, "address", "create", a.String())
	}
	f.Heddle(f.client, "address", "create", "192.168.77.241")
	f.Sh(f.worker, "ping -c 1 -w 10 192.168.77.241")
	f.Heddle(f.client, "leave", "--force")
	f.awaitNoFloatingIPs(f.client)
}

func (f floatingCluster) checkRemoval() {
	f.Heddle(f.Host(1), "address", "rm", harness.FloatingIPs[0].String(), harness.FloatingIPs[1].String())
	f.awaitNoFloatingIPs(f.Managers()...)
}

func (f floatingCluster) awaitNoFloatingIPs(hosts ...*lab.Host) {
	for _, h := range hosts {
		f.WaitFor(testenv.Timeout, h.Name(), func(context.Context) error {
			if has := f.Stdout(h, "nft list tables; ip addr show lo"); strings.Contains(has, "floating") || strings.Contains(has, "deprecated") {
				return fmt.Errorf("floating IP state remains: %s", has)
			}
			return nil
		})
	}
}
