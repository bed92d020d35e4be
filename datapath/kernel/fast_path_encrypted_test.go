package kernel

import (
	"bytes"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/fastpath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// These tests use the kernel's WireGuard if it has one. The programs also work on wireguard-go's device,
// although the planner does not put them there.

func tunnelUplink(o datapathtest.Overlay) datapath.Link {
	return datapath.Link{
		NS: o.NS(), Name: datapath.TunnelUplink, Owner: "n1", Kind: datapath.Veth, MAC: datapath.MAC{2, 5: 1}, MTU: 1350,
		Peer: datapath.Peer{NS: datapathtest.Tunnels.NS(), Name: "to-n1", MAC: datapath.MAC{2, 5: 2}, MTU: 1350, Owner: "n1"},
	}
}

// withFastPath adds the uplinks, and starts the fast path on every node.
func (s *encryptedLab) withFastPath(t *testing.T) *encryptedLab {
	s.fast = []*fastNode{}
	for i, node := range s.nodes {
		s.apply(t, i, s.config(i))
		n := &fastNode{node: node, pins: newPinDir(t)}
		n.startFast(t, fastpath.Object())
		if n.path().BypassesDevice() != (bestStage() == fastpath.SecondStage) {
			t.Fatalf("unexpected path: %v", n.path())
		}
		s.fast = append(s.fast, n)
	}
	return s
}

// expectBypass returns a function that checks that the first node has bypassed its VXLAN device since
// this call, if the kernel can, and that the canary has not reached the underlay.
func (s *encryptedLab) expectBypass(t *testing.T) (check func()) {
	n := s.fast[0]
	bypassed := func() uint64 { return n.fast.Traffic(n.o.NS()).Device.SentPackets }
	before, wire := bypassed(), capture(t, hostPath(n.host), "eth0")
	return func() {
		t.Helper()
		if bestStage() == fastpath.SecondStage && bypassed() == before {
			t.Errorf("no packet bypassed the VXLAN device: %v", n.path())
		}
		if slices.ContainsFunc(wire(), func(f []byte) bool { return bytes.Contains(f, []byte(canary)) }) {
			t.Error("the canary was sent in clear text")
		}
	}
}

func newEncryptedFastLab(t *testing.T) (*encryptedLab, *fastLab) {
	s := newEncrypted(t, newUnderlayHosts(t, 2))
	a := s.nodes[0]
	local2 := datapathtest.Endpoint{N: 3, NS: a.Workload(t, "w3")}
	a.o.Endpoints = append(a.o.Endpoints, local2)
	s.withFastPath(t).checkTraffic(t, 0, 1)
	return s, &fastLab{a: s.fast[0], b: s.fast[1], local: s.endpoints[0], local2: local2, remote: s.endpoints[1]}
}

// expire deactivates the programs, as happens some seconds after the daemon has stopped.
func (n *fastNode) expire(t *testing.T) {
	n.stopFast()
	must(t, n.pinnedMap(t, "expiry").Put(uint32(0), uint64(0)))
}

func TestEncryptedFastPathCarriesTraffic(t *testing.T) {
	s, l := newEncryptedFastLab(t)
	for at, maxSize := range map[netip.Addr]int{l.remote.IPv4(): 1350 - 28, l.remote.IPv6(): 1350 - 48} {
		for _, size := range []int{1, maxSize} {
			if got := l.stageTaken(t, at, size); got != bestStage() {
				t.Errorf("%d bytes to %s take stage %d", size, at, got)
			}
		}
	}
	for _, at := range []netip.Addr{l.remote.IPv4(), l.remote.IPv6()} {
		if !deliversDatagram(t, l.local, l.remote, at, 20_000, longTimeout) {
			t.Errorf("a fragmented datagram to %s was lost", at)
		}
		transfer(t, l.local, l.remote, at)
	}

	// A packet that does not fit the tunnel needs the VXLAN device, which reports the MTU to the workload.
	c := s.config(0)
	c.Links[len(c.Links)-2].MTU = 1400
	s.apply(t, 0, c)
	must(t, l.a.fast.Sync(t.Context()))
	const largest = 1400 - 70 - 28
	waitFor(t, "the best stage", func() bool { return l.stageTaken(t, l.remote.IPv4(), largest) == bestStage() })
	deliversDatagram(t, l.local, l.remote, l.remote.IPv4(), largest+1, shortTimeout)
	if l.stageTaken(t, l.remote.IPv4(), largest+1) == fastpath.SecondStage {
		t.Error("a packet above the tunnel's MTU bypassed the VXLAN device")
	}
}

// The programs send the same bytes as the VXLAN device, and a node without them accepts those.
func TestEncryptedFastPathMatchesKernelEncapsulation(t *testing.T) {
	s, l := newEncryptedFastLab(t)
	l.b.expire(t)
	decrypted := capture(t, l.b.dir.Path(datapathtest.Tunnels.Name), l.b.o.Tunnel(0))

	var sends []func()
	for _, address := range []func(datapathtest.Endpoint) netip.Addr{datapathtest.Endpoint.IPv4, datapathtest.Endpoint.IPv6} {
		to := listenUDP(t, l.remote.NS.Path, netip.AddrPortFrom(address(l.remote), testPort))
		from := listenUDP(t, l.local.NS.Path, netip.AddrPortFrom(address(l.local), testPort))
		raw, err := from.SyscallConn()
		must(t, err)
		for i, class := range []int{0, 1, 2, 3, 0xb8} {
			sends = append(sends, func() {
				raw.Control(func(fd uintptr) { // each family ignores the other's options
					unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_DO) // so that the IP ID is 0
					unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_TOS, class)
					unix.SetsockoptInt(int(fd), unix.SOL_IPV6, unix.IPV6_TCLASS, class)
				})
				_, err := from.WriteTo([]byte(strings.Repeat("x", 111*i)+canary), to.LocalAddr())
				must(t, err)
				to.SetReadDeadline(time.Now().Add(longTimeout))
				_, err = to.Read(make([]byte, 1000))
				must(t, err)
			})
		}
	}
	packets := func() [][]byte {
		for _, send := range sends {
			send()
		}
		return slices.DeleteFunc(decrypted(), func(p []byte) bool { return !bytes.HasSuffix(p, []byte(canary)) })
	}

	check := s.expectBypass(t)
	fast := packets()
	check()

	c := s.config(0)
	c.Links = slices.DeleteFunc(c.Links, func(l datapath.Link) bool { return l.Name == datapath.TunnelUplink })
	s.apply(t, 0, c)
	must(t, l.a.fast.Sync(t.Context()))
	if slow := packets(); len(slow) != len(sends) || !slices.EqualFunc(fast, slow, bytes.Equal) {
		t.Errorf("the fast path sent\n%x\nbut the kernel sent\n%x", fast, slow)
	}
}

// The source guard and encryption hold while the daemon runs, after it has stopped, and after the maps have expired.
func TestEncryptedFastPathWithoutDaemon(t *testing.T) {
	s, l := newEncryptedFastLab(t)
	wire, f := capture(t, hostPath(l.a.host), "eth0"), s.stream(t, 0, 1, 20*time.Millisecond)
	for _, step := range []func(*fastNode){
		func(*fastNode) {},
		func(n *fastNode) { n.stopFast(); n.stop() },
		func(n *fastNode) { n.expire(t) },
	} {
		step(l.a)
		step(l.b)
		l.checkSourceGuard(t)
		transfer(t, l.local, l.remote, l.remote.IPv4())
	}

	if lost := f.lost(); lost != 0 {
		t.Errorf("%d packets were lost", lost)
	}
	if bad := clearText(wire()); len(bad) > 0 {
		t.Errorf("%d frames are in clear text; first: % x", len(bad), bad[0])
	}
}

// The data-path probes learn that a peer is in use from frames that bypass the VXLAN device.
func TestEncryptedFastPathIsObserved(t *testing.T) {
	s, l := newEncryptedFastLab(t)
	socket, err := l.a.OpenProbeSocket(datapath.ProbePoint{
		NS: l.a.o.NS(), Bridge: "br0", Device: "vx0", Source: netip.MustParseAddr("10.64.255.254"),
		Uplink: tunnelUplink(l.a.o).Peer.Key(),
	})
	must(t, err)
	defer s.expectBypass(t)()
	l.stageTaken(t, l.remote.IPv4(), 9)

	ctx, cancel := context.WithTimeout(t.Context(), longTimeout)
	defer cancel()
	err = socket.Serve(ctx, func(uint64) {}, func(destinations []datapath.MAC) bool {
		if slices.Contains(destinations, l.remote.MAC()) {
			cancel()
		}
		return false
	})
	if err != context.Canceled {
		t.Errorf("the destination was not reported: %v", err)
	}
}

// buildEncrypted plans a policyLab's node with WireGuard. Each node's devices get their own names, because
// the control sockets of wireguard-go are not namespaced.
func buildEncrypted(v plan.View) datapath.Config {
	for i, id := range policyNodes {
		r, keys := v.Nodes[id], [2]datapath.PrivateKey{tunnelKey(i, 0, 0), tunnelKey(i, 1, 0)}
		r.WireGuard = &overlay.WireGuard{Kind: "kernel"}
		for d, key := range keys {
			r.WireGuard.Tunnels[d] = overlay.Tunnel{Key: overlay.WireGuardKey(publicKey(key)), Port: uint16(5379 + d)}
		}
		if v.Nodes[id] = r; id == v.Self {
			v.Tunnels = plan.Tunnels{Keys: keys, Published: *r.WireGuard}
		}
	}

	c := plan.Build(v)
	rename := func(link *string) { *link = strings.Replace(*link, "heddle-wg", fmt.Sprintf("test-%.2s", v.Self), 1) }
	for i := range c.Links {
		rename(&c.Links[i].Name)
	}
	for i := range c.Addresses {
		rename(&c.Addresses[i].Link)
	}
	for i := range c.Routes {
		rename(&c.Routes[i].Link)
	}
	for i := range c.WGPeers {
		rename(&c.WGPeers[i].Link)
	}
	return c
}

// Each end enforces the policy by itself, also after its daemon has stopped.
func TestEncryptedFastPathEnforcesPolicy(t *testing.T) {
	l := newPolicyLab(t, true, 2, 1)
	l.network.Encrypted = true
	web, db := l.workloads[0], l.workloads[1]
	web.tags, db.tags = []string{"web"}, []string{"db"}
	l.change = func(node int, n *plan.Network) {
		if node == web.node {
			n.Network = n.WithPolicy(allow(t, "* *"), 1)
		}
	}
	l.apply(t, allow(t, "tag:web tag:db 5432/tcp,5432/udp"))

	enforced := func() {
		check(t, try(web, db, true, 5432, "tcp", "udp"), try(web, db, false, 80, "tcp", "udp"), try(db, web, false, 5432, "tcp", "udp"))
	}
	n := l.nodes[db.node]
	before := n.fast.Traffic(l.ns()).Device
	waitFor(t, "allowed packets to bypass the VXLAN device", func() bool {
		enforced()
		now := n.fast.Traffic(l.ns()).Device
		return bestStage() < fastpath.SecondStage || now.SentPackets > before.SentPackets && now.ReceivedPackets > before.ReceivedPackets
	})

	n.stopFast()
	n.stop()
	enforced()
	n.expire(t)
	enforced()
}
