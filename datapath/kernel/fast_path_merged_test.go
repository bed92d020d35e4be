package kernel

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/fastpath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

const bulkSize = 1 << 20

// newMergedLab returns a lab whose node b lacks the flag for merged packets, as distributions' kernels do.
func newMergedLab(t *testing.T) *fastLab {
	stage := bestStage()
	if _, lacksFastPath := hostinfo.OlderThan(5, 11); lacksFastPath {
		stage = fastpath.Off
	}
	l := newFastLab(t, stage)
	l.b.restartWithout(t, fastpath.UDPDecap)
	return l
}

func (n *fastNode) restartWithout(t *testing.T, features ...fastpath.Feature) {
	t.Helper()
	n.stopFast()
	n.startFastWith(t, fastpath.Config{Object: fastpath.Object(), Without: features})
}

// dialTCP connects two namespaces. The server listens on every address, and the client may have a fixed port.
func dialTCP(t *testing.T, from, to string, at netip.AddrPort, clientPort int) (client, server *net.TCPConn) {
	t.Helper()
	l, err := inNetns(t, to, func() (*net.TCPListener, error) { return net.ListenTCP("tcp", &net.TCPAddr{Port: int(at.Port())}) })
	must(t, err)
	defer l.Close()

	dialer := net.Dialer{Timeout: longTimeout, LocalAddr: &net.TCPAddr{Port: clientPort}}
	dialed, err := inNetns(t, from, func() (net.Conn, error) { return dialer.Dial("tcp", at.String()) })
	must(t, err)
	t.Cleanup(func() { dialed.Close() })

	must(t, l.SetDeadline(time.Now().Add(longTimeout)))
	server, err = l.AcceptTCP()
	must(t, err)
	t.Cleanup(func() { server.Close() })
	return dialed.(*net.TCPConn), server
}

// sendsPastDevice sends bulk data to node b, checks that it arrives intact, and reports whether it has bypassed
// the VXLAN device. The last segment of a write may be a single one, which always may.
func (l *fastLab) sendsPastDevice(t *testing.T, from, to net.Conn) bool {
	t.Helper()
	received := func() uint64 {
		links, err := l.b.LinkTraffic(l.b.o.NS())
		must(t, err)
		return links["vx0"].ReceivedBytes
	}
	before := received()

	sent, got := make([]byte, bulkSize), make([]byte, bulkSize)
	rand.Read(sent)
	deadline := time.Now().Add(4 * longTimeout)
	must(t, from.SetDeadline(deadline))
	must(t, to.SetDeadline(deadline))
	var sending sync.WaitGroup
	defer sending.Wait()
	sending.Go(func() { _, _ = from.Write(sent) }) // the reader reports a failure
	if n, err := io.ReadFull(to, got); !bytes.Equal(got, sent) {
		t.Fatalf("%d of %d bytes arrived intact, or fewer: %v", n, len(sent), err)
	}
	return received()-before < bulkSize/100
}

// checkPath fails unless bulk data bypasses the VXLAN device exactly if it may, and the kernel has a second stage.
func (l *fastLab) checkPath(t *testing.T, from, to net.Conn, mayBypass bool) {
	t.Helper()
	hasSecondStage := bestStage() == fastpath.SecondStage
	if hasSecondStage {
		l.b.forgetPassed(t)
	}
	if got, want := l.sendsPastDevice(t, from, to), mayBypass && hasSecondStage; got != want {
		t.Errorf("from %s to %s: bypassed the VXLAN device = %t, want %t", from.LocalAddr(), from.RemoteAddr(), got, want)
	}
}

// forgetPassed has the effect of a pause, after which no packet must follow earlier ones through the VXLAN device.
func (n *fastNode) forgetPassed(t *testing.T) {
	passed := n.pinnedMap(t, "passed")
	for slot := range passed.MaxEntries() {
		must(t, passed.Put(slot, []uint64{}))
	}
}

func (l *fastLab) remotePorts() []netip.AddrPort {
	return []netip.AddrPort{netip.AddrPortFrom(l.remote.IPv4(), testPort), netip.AddrPortFrom(l.remote.IPv6(), testPort)}
}

func TestMergedPacketsReachSockets(t *testing.T) {
	t.Parallel()
	l := newMergedLab(t)
	for _, without := range [][]fastpath.Feature{nil, {fastpath.UDPDecap}} {
		l.b.restartWithout(t, without...)
		for _, at := range l.remotePorts() {
			client, server := dialTCP(t, l.local.NS.Path, l.remote.NS.Path, at, 0)
			l.checkPath(t, client, server, true)
		}
		for _, local := range []netip.Addr{l.local.IPv4(), l.local.IPv6()} {
			client, server := dialTCP(t, l.remote.NS.Path, l.local.NS.Path, netip.AddrPortFrom(local, testPort), 0)
			l.checkPath(t, server, client, true)
		}
	}
}

// The programs miss the handshake of a connection that is older than they are, and see no socket in one
// with a SYN cookie.
func TestMergedPacketsOfUnnotedConnections(t *testing.T) {
	t.Parallel()
	l := newFastLab(t, bestStage())
	oldClient, oldServer := dialTCP(t, l.local.NS.Path, l.remote.NS.Path, l.remotePorts()[0], 0)
	l.b.restartWithout(t, fastpath.UDPDecap)
	run(t, l.remote.NS.Path, "sh", "-c", "echo 2 >/proc/sys/net/ipv4/tcp_syncookies")
	client, server := dialTCP(t, l.local.NS.Path, l.remote.NS.Path, l.remotePorts()[1], 0)

	for from, to := range map[net.Conn]net.Conn{oldClient: oldServer, client: server} {
		l.sendsPastDevice(t, from, to) // the ACKs reveal the socket
		l.checkPath(t, from, to, true)
	}
}

// forwardInward makes the remote workload a router with DNAT, like Docker in a container, and returns the
// namespace behind it. Its link has no offloads, so merged packets must be segmented.
func (l *fastLab) forwardInward(t *testing.T) string {
	inner := l.b.Workload(t, "inner").Path
	run(t, l.remote.NS.Path, "sh", "-ec", `
		echo 1 >/proc/sys/net/ipv4/ip_forward; echo 1 >/proc/sys/net/ipv6/conf/all/forwarding
		ip link add in0 gso_max_segs 1 type veth peer name eth0 netns `+inner+`
		ip addr add 172.30.0.1/24 dev in0; ip addr add fd00:30::1/64 dev in0 nodad; ip link set in0 up`)
	run(t, inner, "sh", "-ec", `
		ip addr add 172.30.0.2/24 dev eth0; ip addr add fd00:30::2/64 dev eth0 nodad; ip link set eth0 up
		ip route add default via 172.30.0.1; ip route add default via fd00:30::1`)
	run(t, l.remote.NS.Path, "nft", `table inet inward { chain pre { type nat hook prerouting priority -100;
		iifname eth0 meta l4proto tcp dnat ip to 172.30.0.2; iifname eth0 meta l4proto tcp dnat ip6 to fd00:30::2; }; }`)
	return inner
}

// The forwarded connections have the addresses and ports of earlier ones that ended in a socket.
func TestMergedPacketsAreNotRouted(t *testing.T) {
	t.Parallel()
	l := newMergedLab(t)
	const clientPort = 20_000
	for i, at := range l.remotePorts() {
		client, server := dialTCP(t, l.local.NS.Path, l.remote.NS.Path, at, clientPort+i)
		l.checkPath(t, client, server, true)
		must(t, client.SetLinger(0))
		client.Close()
		server.Close()
	}

	inner := l.forwardInward(t)
	for i, at := range l.remotePorts() {
		client, server := dialTCP(t, l.local.NS.Path, inner, at, clientPort+i)
		l.checkPath(t, client, server, false)
		l.checkPath(t, client, server, false)
	}
}

// divertInward makes the remote workload a load balancer with direct server return, and returns the namespace of
// its backend. That replies to the local workload over a link of their own.
func (l *fastLab) divertInward(t *testing.T) string {
	const anySource = "for link in all default eth0; do echo 0 >/proc/sys/net/ipv4/conf/$link/rp_filter; done; "
	inner := l.b.Workload(t, "inner").Path
	ip(t, l.remote.NS.Path, "link", "add", "in0", "up", "type", "veth", "peer", "name", "eth0", "netns", inner)
	run(t, inner, "sh", "-ec", anySource+fmt.Sprintf(`ip link set eth0 address %s up; ip addr add %s/32 dev eth0
		ip link add back up type veth peer name back address 02:00:00:00:00:02 netns %s
		ip route add %s dev back; ip neigh add %[4]s lladdr 02:00:00:00:00:02 dev back`,
		l.remote.MAC(), l.remote.IPv4(), l.local.NS.Path, l.local.IPv4()))
	run(t, l.local.NS.Path, "sh", "-ec", anySource+"echo 0 >/proc/sys/net/ipv4/conf/back/rp_filter; ip link set back up")
	run(t, l.remote.NS.Path, "nft", `table netdev inward {
		chain in { type filter hook ingress device eth0 priority 0; ip protocol tcp fwd to in0; }; }`)
	return inner
}

// No reply passes the port here, so only the SYN shows that the earlier connection has ended.
func TestMergedPacketsWithDirectServerReturn(t *testing.T) {
	t.Parallel()
	l := newMergedLab(t)
	const clientPort = 20_000
	at := l.remotePorts()[0]
	client, server := dialTCP(t, l.local.NS.Path, l.remote.NS.Path, at, clientPort)
	l.checkPath(t, client, server, true)
	must(t, client.SetLinger(0))
	client.Close()
	server.Close()

	client, server = dialTCP(t, l.local.NS.Path, l.divertInward(t), at, clientPort)
	l.checkPath(t, client, server, false)
}

// The other tests pass the sender's large packets across veths. Here the receiver merges real segments.
func TestMergedPacketsFromGRO(t *testing.T) {
	t.Parallel()
	l := newMergedLab(t)
	ip(t, hostPath(l.a.host), "link", "add", "nic", "type", "veth", "peer", "name", "nic", "netns", hostPath(l.b.host))
	for i, n := range []*fastNode{l.a, l.b} {
		setOffload(t, hostPath(n.host), "nic", unix.ETHTOOL_STSO, 0) // a veth applies GRO only if its peer has no TSO
		setOffload(t, hostPath(n.host), "nic", unix.ETHTOOL_SGRO, 1)
		run(t, hostPath(n.host), "sh", "-ec", fmt.Sprintf("ip addr flush eth0; ip addr add %s/24 dev nic; ip link set nic up", vtep(i)))
	}
	must(t, l.a.fast.Sync(t.Context()))
	must(t, l.b.fast.Sync(t.Context()))

	for _, at := range l.remotePorts() {
		client, server := dialTCP(t, l.local.NS.Path, l.remote.NS.Path, at, 0)
		before := l.b.fast.Traffic(l.b.o.NS()).Device.ReceivedPackets
		l.checkPath(t, client, server, true)
		const segments = bulkSize / 1450
		if packets := l.b.fast.Traffic(l.b.o.NS()).Device.ReceivedPackets - before; packets > segments/2 {
			t.Errorf("%d segments arrived as %d packets, so few were merged", segments, packets)
		}
	}
}

// setOffload sends one of the simple ethtool commands, because the virtual machines lack that tool.
func setOffload(t *testing.T, path, link string, command, value uint32) {
	t.Helper()
	request := binary.NativeEndian.AppendUint32(binary.NativeEndian.AppendUint32(nil, command), value)
	mustInNetns(t, path, func() error { return rtnl.Ethtool(link, request) })
}

func openTap(t *testing.T, path, name string) *os.File {
	t.Helper()
	tap, err := inNetns(t, path, func() (*os.File, error) {
		request, err := unix.NewIfreq(name)
		if err != nil {
			return nil, err
		}
		fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
		if err != nil {
			return nil, err
		}
		request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
		return os.NewFile(uintptr(fd), name), err
	})
	must(t, err)
	return tap
}

// runGuest hands the remote workload's addresses to a namespace that stands for a VM, and returns it. As
// with a hypervisor, a process copies its frames to and from a tap.
func (l *fastLab) runGuest(t *testing.T) string {
	guest := l.b.Workload(t, "guest").Path
	outside, inside := openTap(t, l.remote.NS.Path, "tap0"), openTap(t, guest, "eth0")
	var copying sync.WaitGroup
	t.Cleanup(func() { outside.Close(); inside.Close(); copying.Wait() })
	for from, to := range map[*os.File]*os.File{outside: inside, inside: outside} {
		copying.Go(func() {
			frame := make([]byte, 1<<16)
			for n, err := from.Read(frame); err == nil; n, err = from.Read(frame) {
				_, _ = to.Write(frame[:n]) // fails until the link is up
			}
		})
	}

	run(t, l.remote.NS.Path, "sh", "-ec", `
		echo 1 >/proc/sys/net/ipv6/conf/tap0/disable_ipv6; ip link set tap0 up`)
	run(t, l.remote.NS.Path, "nft", `table netdev guest {
		chain to_guest { type filter hook ingress device eth0 priority 0; fwd to tap0; };
		chain from_guest { type filter hook ingress device tap0 priority 0; fwd to eth0; }; }`)
	run(t, guest, "sh", "-ec", fmt.Sprintf(`
		ip link set eth0 address %s mtu 1450 up; ip addr add %s/16 dev eth0; ip addr add %s/64 dev eth0 nodad`,
		l.remote.MAC(), l.remote.IPv4(), l.remote.IPv6()))
	return guest
}

func TestMergedPacketsAvoidVMs(t *testing.T) {
	t.Parallel()
	l := newMergedLab(t)
	guest := l.runGuest(t)
	for _, at := range l.remotePorts() {
		client, server := dialTCP(t, l.local.NS.Path, guest, at, 0)
		l.checkPath(t, client, server, false)
		l.checkPath(t, client, server, false)
	}
}

// A workload's own shaper segments the packets for its socket. heddle's is on the port, which they must not skip.
func TestMergedPacketsOfShapedWorkloads(t *testing.T) {
	t.Parallel()
	l := newMergedLab(t)
	run(t, l.remote.NS.Path, "sh", "-ec", `
		ip link add ifb0 up type ifb; tc qdisc add dev ifb0 root tbf rate 400mbit burst 8k limit 4m
		tc qdisc add dev eth0 ingress; tc filter add dev eth0 ingress u32 match u32 0 0 action mirred egress redirect dev ifb0`)
	for _, at := range l.remotePorts() {
		client, server := dialTCP(t, l.local.NS.Path, l.remote.NS.Path, at, 0)
		l.checkPath(t, client, server, true)
	}

	client, server := dialTCP(t, l.local.NS.Path, l.remote.NS.Path, l.remotePorts()[0], 0)
	limited := l.b.o.WithEgress()
	port := &limited.Links[slices.IndexFunc(limited.Links, func(link datapath.Link) bool { return link.Name == "e3" })]
	port.Shaper = datapath.NewShaper(50<<20, 0, port.MTU)
	l.b.setDesired(t, limited)
	must(t, l.b.fast.Sync(t.Context()))
	l.checkPath(t, client, server, false)
}

// A kernel with the flag needs no record of connections, and lets merged packets bypass the device for any workload.
func TestMergedPacketsWithTheFlag(t *testing.T) {
	t.Parallel()
	l := newFastLab(t, bestStage())
	client, server := dialTCP(t, l.local.NS.Path, l.remote.NS.Path, l.remotePorts()[0], 0)
	l.checkPath(t, client, server, true)
	first, err := l.b.pinnedMap(t, "sockets").NextKeyBytes(nil)
	must(t, err)
	t.Logf("the kernel has the flag: %t", first == nil)

	client, server = dialTCP(t, l.local.NS.Path, l.forwardInward(t), l.remotePorts()[0], 0)
	l.checkPath(t, client, server, first == nil)
}

func TestFastPathFallbacks(t *testing.T) {
	t.Parallel()
	l := newFastLab(t, bestStage())
	l.b.restartWithout(t, fastpath.UDPDecap, fastpath.PeerCounters, fastpath.TCX, fastpath.Shortcuts)
	if got := l.stageTaken(t, l.remote.IPv4(), 9); got != fastpath.FirstStage {
		t.Errorf("packets take stage %d, want the first: %v", got, l.b.path())
	}
	if left := tcxIDs(t, hostPath(l.b.host), "eth0"); len(left) > 0 {
		t.Errorf("programs remain on the underlay: %v", left)
	}
	if l.b.fast.Status().NoShortcuts[l.b.o.NS()] == nil {
		t.Error("the network still has shortcuts")
	}
	if ids, _ := l.b.programs(t); ids["clsact of up0"] != 0 {
		t.Error("the gateway still has its program for shortcuts")
	}
}
