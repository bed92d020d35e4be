package kernel

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
	"github.com/heddle-net/heddle/datapath/reconcile"
	"github.com/heddle-net/heddle/internal/testenv"
)

// newUnderlayHosts returns n hosts on a bridge in a separate namespace. Host i has the address
// 10.99.0.(i+1).
func newUnderlayHosts(t testing.TB, n int) []*host {
	t.Helper()
	needRoot(t)
	lab := namedDir(t)
	must(t, lab.Make("switch", func() error { return nil }))
	sw := lab.Path("switch")
	ip(t, sw, "link", "add", "name", "sw0", "type", "bridge", "forward_delay", "0", "mcast_snooping", "0")
	ip(t, sw, "link", "set", "sw0", "up")
	var hosts []*host
	for i := range n {
		h := newHost(t)
		port := fmt.Sprintf("p%d", i)
		ip(t, sw, "link", "add", port, "master", "sw0", "type", "veth", "peer", "name", "eth0", "netns", h.lab.Path("host"))
		ip(t, sw, "link", "set", port, "up")
		ip(t, h.lab.Path("host"), "addr", "add", fmt.Sprintf("%s/24", vtep(i)), "dev", "eth0")
		ip(t, h.lab.Path("host"), "link", "set", "eth0", "up")
		hosts = append(hosts, h)
	}
	return hosts
}

func vtep(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 99, 0, byte(i + 1)}) }

// node is a host with its reconciler running.
type node struct {
	*host
	loop *reconcile.Loop
	stop func()
	o    datapathtest.Overlay
}

func startNode(t testing.TB, h *host, o datapathtest.Overlay) *node {
	t.Helper()
	loop, err := reconcile.New(h.Kernel, reconcile.Config{}, slog.New(slog.DiscardHandler))
	must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := loop.Run(ctx); !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
	}()
	stop := func() { cancel(); <-done }
	t.Cleanup(stop)
	return &node{h, loop, stop, o}
}

// apply sets the node's overlay as the desired state and waits for it.
func (n *node) apply(t testing.TB, owners ...datapath.Owner) {
	t.Helper()
	must(t, n.loop.Wait(t.Context(), n.loop.Set(n.o.Config()), append(owners, "n1")...))
}

func twoNodes(t testing.TB, hosts []*host) (a, b *node) {
	o := func(local, other int) datapathtest.Overlay {
		return datapathtest.Overlay{ID: "n1", VNI: datapathtest.MinVNI + 1, Local: vtep(local), Members: []netip.Addr{vtep(other)}}
	}
	return startNode(t, hosts[0], o(0, 1)), startNode(t, hosts[1], o(1, 0))
}

// listenUDP opens a socket inside a namespace.
func listenUDP(t testing.TB, path string, at netip.AddrPort) *net.UDPConn {
	t.Helper()
	f, err := netns.Open(path, 0)
	must(t, err)
	defer f.Close()
	var c *net.UDPConn
	must(t, netns.Do(f, func() (err error) {
		c, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
		return err
	}))
	t.Cleanup(func() { c.Close() })
	c.SetReadDeadline(time.Now().Add(time.Minute))
	return c
}

// holdsSoon reports whether a condition holds within testenv.Timeout. A packet's effects can lag
// behind the call that sent it, because the kernel may defer its processing to ksoftirqd.
func holdsSoon(holds func() bool) bool {
	for end := time.Now().Add(testenv.Timeout); !holds(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			return false
		}
	}
	return true
}

// exchange sends one packet and its reply. Both must arrive without a retry, which address
// resolution makes after a second.
func exchange(t *testing.T, from, to *net.UDPConn, dst netip.AddrPort) (ok bool) {
	t.Helper()
	return exchangeWithin(t, from, to, dst, 900*time.Millisecond)
}

// exchangeWithin is like exchange, with the given time limit for each packet.
func exchangeWithin(t *testing.T, from, to *net.UDPConn, dst netip.AddrPort, limit time.Duration) (ok bool) {
	t.Helper()
	if _, err := from.WriteToUDPAddrPort([]byte("ping"), dst); err != nil {
		t.Errorf("send to %s: %v", dst, err)
		return false
	}
	b := make([]byte, 100)
	to.SetReadDeadline(time.Now().Add(limit))
	_, src, err := to.ReadFromUDPAddrPort(b)
	if err != nil {
		t.Errorf("first packet to %s: %v", dst, err)
		return false
	}
	if _, err := to.WriteToUDPAddrPort([]byte("pong"), src); err != nil {
		t.Error(err)
		return false
	}
	from.SetReadDeadline(time.Now().Add(limit))
	if _, _, err := from.ReadFromUDPAddrPort(b); err != nil {
		t.Errorf("reply from %s: %v", dst, err)
		return false
	}
	return true
}

const testPort = 7000

// capture collects the frames on a link, in both directions.
func capture(t testing.TB, path, name string) (frames func() [][]byte) {
	t.Helper()
	f, err := netns.Open(path, 0)
	must(t, err)
	defer f.Close()
	var fd int
	must(t, netns.Do(f, func() error {
		i, err := net.InterfaceByName(name)
		if err != nil {
			return err
		}
		all := binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL})
		if fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, int(all)); err != nil {
			return err
		}
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 64<<20); err != nil {
			return err
		}
		return unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: i.Index})
	}))
	t.Cleanup(func() { unix.Close(fd) })
	return func() (out [][]byte) {
		b := make([]byte, 1<<16)
		for {
			n, _, err := unix.Recvfrom(fd, b, 0)
			if err != nil {
				return out
			}
			out = append(out, slices.Clone(b[:n]))
		}
	}
}

// sniff collects the inner frames of the VXLAN packets that pass a link of the underlay.
func sniff(t testing.TB, path, name string) (frames func() [][]byte) {
	all := capture(t, path, name)
	return func() (out [][]byte) {
		for _, b := range all() {
			const inner = 14 + 20 + 8 + 8
			if len(b) > inner && b[12] == 8 && b[13] == 0 && b[23] == unix.IPPROTO_UDP && binary.BigEndian.Uint16(b[36:]) == datapathtest.Port {
				out = append(out, b[inner:])
			}
		}
		return out
	}
}

// TestFirstPackets attaches 100 workloads and checks that the first packet passes in each direction
// and family, without a retry, a delay or address resolution between nodes.
func TestFirstPackets(t *testing.T) {
	a, b := twoNodes(t, newUnderlayHosts(t, 2))
	first := datapathtest.Endpoint{N: 1, NS: a.Workload(t, "w1")}
	beside := datapathtest.Endpoint{N: 2, NS: a.Workload(t, "w2")}
	a.o.Endpoints = []datapathtest.Endpoint{first, beside}
	b.o.Endpoints = []datapathtest.Endpoint{{N: 1, VTEP: vtep(0)}, {N: 2, VTEP: vtep(0)}}
	a.apply(t, first.Owner(), beside.Owner())
	b.apply(t)
	sockets := func(e datapathtest.Endpoint) (v4, v6 *net.UDPConn) {
		return listenUDP(t, e.NS.Path, netip.AddrPortFrom(e.IPv4(), testPort)), listenUDP(t, e.NS.Path, netip.AddrPortFrom(e.IPv6(), testPort))
	}
	c4, c6 := sockets(first)
	frames := sniff(t, a.lab.Path("host"), "eth0")
	var seen [][]byte
	passed := 0
	for i := range 100 {
		e := datapathtest.Endpoint{N: 100 + i, NS: b.Workload(t, fmt.Sprintf("w%d", i))}
		a.o.Endpoints = append(a.o.Endpoints, datapathtest.Endpoint{N: e.N, VTEP: vtep(1)})
		b.o.Endpoints = append(b.o.Endpoints, e)
		a.apply(t)
		b.apply(t, e.Owner())
		s4, s6 := sockets(e)
		if i%2 == 0 { // either side speaks first
			c4, c6, s4, s6 = s4, s6, c4, c6
			e = first
		}
		if exchange(t, c4, s4, netip.AddrPortFrom(e.IPv4(), testPort)) && exchange(t, c6, s6, netip.AddrPortFrom(e.IPv6(), testPort)) {
			passed++
		}
		if i%2 == 0 {
			c4, c6 = s4, s6
		}
		seen = append(seen, frames()...)
	}
	t.Logf("%d of 100 first packets passed, IPv4 and IPv6", passed)
	l4, l6 := sockets(beside)
	exchange(t, c4, l4, netip.AddrPortFrom(beside.IPv4(), testPort))
	exchange(t, c6, l6, netip.AddrPortFrom(beside.IPv6(), testPort))
	for _, f := range append(seen, frames()...) {
		if f[0]&1 != 0 || binary.BigEndian.Uint16(f[12:]) == unix.ETH_P_ARP || f[12] == 0x86 && f[20] == unix.IPPROTO_ICMPV6 {
			t.Errorf("a frame that should not leave the node: % x", f)
		}
	}
	if len(seen) < 400 {
		t.Errorf("only %d VXLAN packets were captured, so the test is ineffective", len(seen))
	}
}

// innerFrame returns an Ethernet frame with a UDP packet for an endpoint.
func innerFrame(dst datapathtest.Endpoint, payload string) []byte {
	mac, ip := dst.MAC(), dst.IPv4().As4()
	b := append(mac[:], 2, 0x64, 0, 0, 0, 99, 8, 0)
	head := []byte{0x45, 0, 0, byte(28 + len(payload)), 0, 0, 0, 0, 64, unix.IPPROTO_UDP, 0, 0, 10, 64, 0, 99, ip[0], ip[1], ip[2], ip[3]}
	var sum uint32
	for i := 0; i < 20; i += 2 {
		sum += uint32(binary.BigEndian.Uint16(head[i:]))
	}
	binary.BigEndian.PutUint16(head[10:], ^uint16(sum+sum>>16))
	b = append(b, head...)
	b = append(b, testPort>>8, testPort&0xff, testPort>>8, testPort&0xff, 0, byte(8+len(payload)), 0, 0)
	return append(b, payload...)
}

func vxlanPacket(vni uint32, inner []byte) []byte {
	return append([]byte{8, 0, 0, 0, byte(vni >> 16), byte(vni >> 8), byte(vni), 0}, inner...)
}

// VXLAN packets from a host that is not a member are dropped and counted.
func TestForgedFrames(t *testing.T) {
	hosts := newUnderlayHosts(t, 3)
	a, b := twoNodes(t, hosts)
	e := datapathtest.Endpoint{N: 1, NS: a.Workload(t, "w1")}
	a.o.Endpoints = []datapathtest.Endpoint{e}
	a.apply(t, e.Owner())
	victim := listenUDP(t, e.NS.Path, netip.AddrPortFrom(e.IPv4(), testPort))
	to := netip.AddrPortFrom(vtep(0), datapathtest.Port)
	member := listenUDP(t, b.lab.Path("host"), netip.AddrPortFrom(vtep(1), 0))
	nonMember := listenUDP(t, hosts[2].lab.Path("host"), netip.AddrPortFrom(vtep(2), 0))
	expectDenied := func(want uint64) {
		t.Helper()
		holdsSoon(func() bool { n, _, err := a.Denied(); return n >= want || err != nil })
		if n, _, err := a.Denied(); err != nil || n != want {
			t.Errorf("%d denied, %v; want %d", n, err, want)
		}
	}
	send := func(c *net.UDPConn, vni uint32, text string) {
		_, err := c.WriteToUDPAddrPort(vxlanPacket(vni, innerFrame(e, text)), to)
		must(t, err)
	}
	vni := a.o.VNI
	b.apply(t)
	b.stop()
	_, err := member.WriteToUDPAddrPort(vxlanPacket(vni, innerFrame(e, "of a member's program")), to)
	if _, sent, derr := b.Denied(); !errors.Is(err, unix.EPERM) || sent != 1 || derr != nil {
		t.Errorf("VXLAN from a process on a member: got %v, want EPERM; %d counted, %v", err, sent, derr)
	}
	must(t, b.Apply(t.Context(), datapathtest.Remove(datapath.Allowlist{}))) // the rest simulates a compromised member
	send(nonMember, vni, "forged")
	expectDenied(1)
	send(nonMember, datapathtest.MinVNI-1, "other people's VNI")
	expectDenied(1)
	send(member, vni+1, "a network that the member is not in")
	expectDenied(2)
	sendFragmented(t, hosts[2].lab.Path("host"), vtep(2), vtep(0), vxlanPacket(vni, innerFrame(e, "forged in pieces")))
	expectDenied(3)
	send(member, vni, "true")
	b1 := make([]byte, 100)
	victim.SetReadDeadline(time.Now().Add(testenv.Timeout))
	n, _, err := victim.ReadFromUDPAddrPort(b1)
	if err != nil || string(b1[:n]) != "true" {
		t.Errorf("the endpoint got %q, %v; want only the member's packet", b1[:n], err)
	}
	a.o.Members = nil
	a.apply(t)
	send(member, vni, "no longer a member")
	expectDenied(4)
}

// When the host itself is a workload, its VXLAN packets carry a host socket and must still pass.
func TestHostAsWorkload(t *testing.T) {
	a, b := twoNodes(t, newUnderlayHosts(t, 2))
	onHost, remote := datapathtest.Endpoint{N: 1}, datapathtest.Endpoint{N: 2, NS: b.Workload(t, "w1")}
	a.o.Endpoints = []datapathtest.Endpoint{onHost, {N: 2, VTEP: vtep(1)}}
	b.o.Endpoints = []datapathtest.Endpoint{{N: 1, VTEP: vtep(0)}, remote}
	b.apply(t, remote.Owner())
	c := a.o.Config()
	for i := range c.Links {
		if c.Links[i].Peer.Name == "eth0" {
			c.Links[i].Peer.Name = "net0"
		}
	}
	for i := range c.Addresses {
		if c.Addresses[i].Link == "eth0" {
			c.Addresses[i].Link = "net0"
		}
	}
	c.SourceGuards[0].Host = true
	must(t, a.loop.Wait(t.Context(), a.loop.Set(c), onHost.Owner(), "n1"))
	for _, at := range [][2]netip.Addr{{onHost.IPv4(), remote.IPv4()}, {onHost.IPv6(), remote.IPv6()}} {
		from := listenUDP(t, a.lab.Path("host"), netip.AddrPortFrom(at[0], testPort))
		to := listenUDP(t, remote.NS.Path, netip.AddrPortFrom(at[1], testPort))
		exchange(t, from, to, netip.AddrPortFrom(at[1], testPort))
	}
}

// sendFragmented sends UDP to the VXLAN port so that the first fragment ends before the VNI.
func sendFragmented(t *testing.T, path string, src, dst netip.Addr, payload []byte) {
	t.Helper()
	f, err := netns.Open(path, 0)
	must(t, err)
	defer f.Close()
	datagram := binary.BigEndian.AppendUint16(nil, 9999)
	datagram = binary.BigEndian.AppendUint16(datagram, datapathtest.Port)
	datagram = binary.BigEndian.AppendUint16(datagram, uint16(8+len(payload)))
	datagram = append(append(datagram, 0, 0), payload...)
	must(t, netns.Do(f, func() error {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		for _, part := range []struct {
			data []byte
			frag uint16
		}{{datagram[:8], 0x2000}, {datagram[8:], 1}} {
			p := []byte{0x45, 0, 0, 0, 0x12, 0x34, byte(part.frag >> 8), byte(part.frag), 64, unix.IPPROTO_UDP, 0, 0}
			p = append(append(append(p, src.AsSlice()...), dst.AsSlice()...), part.data...)
			binary.BigEndian.PutUint16(p[2:], uint16(len(p)))
			if err := unix.Sendto(fd, p, 0, &unix.SockaddrInet4{Addr: dst.As4()}); err != nil {
				return err
			}
		}
		return nil
	}))
}

// countEvents counts rtnetlink notifications about links, addresses and neighbours. It first waits for
// duplicate address detection, which causes notifications too.
func countEvents(t *testing.T, path string) (events func() int) {
	t.Helper()
	waitFor(t, "duplicate address detection to finish", func() bool { return ip(t, path, "-oneline", "addr", "show", "tentative") == "" })
	f, err := netns.Open(path, 0)
	must(t, err)
	defer f.Close()
	var c *netlink.Conn
	must(t, netns.Do(f, func() (err error) {
		c, err = netlink.Dial(unix.NETLINK_ROUTE)
		return err
	}))
	t.Cleanup(c.Close)
	fd := c.FD()
	for _, group := range []int{unix.RTNLGRP_LINK, unix.RTNLGRP_NEIGH, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_NSID} {
		must(t, unix.SetsockoptInt(fd, unix.SOL_NETLINK, unix.NETLINK_ADD_MEMBERSHIP, group))
	}
	return func() (n int) {
		b := make([]byte, 1<<16)
		for {
			size, _, err := unix.Recvfrom(fd, b, unix.MSG_DONTWAIT)
			if err != nil {
				return n
			}
			messages, err := syscall.ParseNetlinkMessage(b[:size])
			must(t, err)
			for _, m := range messages {
				if _, _, permanent, ok := rtnl.ParseNeighbor(m.Data); m.Header.Type == unix.RTM_NEWNEIGH && ok && !permanent {
					continue // ordinary address resolution
				}
				n++
			}
		}
	}
}

// A restarted daemon does not touch objects that are correct.
func TestRestart(t *testing.T) {
	hosts := newUnderlayHosts(t, 2)
	a, _ := twoNodes(t, hosts)
	e := datapathtest.Endpoint{N: 1, NS: a.Workload(t, "w1")}
	a.o.Endpoints = []datapathtest.Endpoint{e, {N: 2, NetnsName: "w2"}, {N: 3, VTEP: vtep(1)}}
	a.apply(t, e.Owner())
	a.stop()
	a.Close()

	paths := []string{a.lab.Path("host"), a.dir.Path("heddle-n1"), a.dir.Path("w2"), e.NS.Path}
	var events []func() int
	for _, p := range paths {
		events = append(events, countEvents(t, p))
	}
	before := hostRuleset(t, a.host)
	rulesBefore := run(t, a.dir.Path("heddle-n1"), "nft", "-a", "list", "ruleset") // a rewritten rule gets a new handle
	h := &host{Kernel: New(Config{Host: a.lab.Path("host"), Netns: a.dir}), dir: a.dir, lab: a.lab}
	t.Cleanup(h.Close) // after the loop has ended
	again := startNode(t, h, a.o)
	again.apply(t, e.Owner())
	if s := again.loop.Status(); s.Ops != 0 {
		t.Errorf("the restart applied %d operations, want 0", s.Ops)
	}
	for i, n := range events {
		if n := n(); n != 0 {
			t.Errorf("got %d events in %s, want 0", n, paths[i])
		}
	}
	if rules := run(t, a.dir.Path("heddle-n1"), "nft", "-a", "list", "ruleset"); rules != rulesBefore {
		t.Errorf("the network's rules changed from\n%s\nto\n%s", rulesBefore, rules)
	}
	if after := hostRuleset(t, a.host); !bytes.Equal(before, after) {
		t.Errorf("the filter changed:\n%s\n%s", before, after)
	}
	again.o.Endpoints = nil
	again.apply(t)
	must(t, again.loop.Wait(t.Context(), again.loop.Set(datapath.Config{})))
	again.stop() // Read must not run concurrently with the reconciler
	if names, _ := h.dir.List(); len(names) > 0 {
		t.Errorf("an empty Config leaves namespaces %v", names)
	}
	if s, err := h.Read(t.Context(), &datapath.Config{}); err != nil || s.String() != "\n" {
		t.Errorf("an empty Config leaves\n%s%v", s, err)
	}
}

// hostRuleset returns the host's nftables generation, which changes with every transaction.
func hostRuleset(t *testing.T, h *host) []byte {
	t.Helper()
	c, err := inNetns(t, hostPath(h), func() (*netlink.Conn, error) { return netlink.Dial(unix.NETLINK_NETFILTER) })
	must(t, err)
	defer c.Close()
	var generation uint32
	request := netlink.Request(unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_GETGEN, 0, netlink.Netfilter(unix.AF_UNSPEC, 0))
	must(t, c.Get(request, func(b []byte) {
		generation = netlink.BE32(netlink.Attribute(b[netlink.NetfilterSize:], unix.NFTA_GEN_ID))
	}))
	return fmt.Appendf(nil, "generation %d", generation)
}
