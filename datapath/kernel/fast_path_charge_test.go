package kernel

import (
	"net"
	"net/netip"
	"slices"
	"syscall"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/fastpath"
)

// Bulk TCP that waits for kernel WireGuard is not charged to the sender's socket, whichever hook its port has.
func TestEncryptedFastPathReleasesBulkTCP(t *testing.T) {
	s, l := newEncryptedFastLab(t)
	tunnels, device := l.a.dir.Path(datapathtest.Tunnels.Name), l.a.o.Tunnel(0)
	expectRelease := func(when string, want bool) {
		t.Helper()
		must(t, l.a.fast.Sync(t.Context()))
		for _, at := range []netip.Addr{l.remote.IPv4(), l.remote.IPv6()} {
			socket, reset := connectTCP(t, l.local, l.remote, at)
			run(t, tunnels, "tc", "qdisc", "add", "dev", device, "root", "tbf", "rate", "8bit", "burst", "1500", "limit", "1m")
			if isReleased := sendSegments(t, socket); !holdsSoon(func() bool { return isReleased() == want }) {
				t.Errorf("%s, to %s: released = %t, want %t", when, at, !want, want)
			}
			run(t, tunnels, "tc", "qdisc", "del", "dev", device, "root")
			reset()
		}
	}

	expectRelease("with clsact", true)
	if bestStage() == fastpath.SecondStage {
		run(t, l.a.network(), "tc", "qdisc", "del", "dev", "e1", "clsact")
		expectRelease("with tcx", true)
	}

	c := s.config(0)
	c.Links = slices.DeleteFunc(c.Links, func(l datapath.Link) bool { return l.Name == datapath.TunnelUplink })
	s.apply(t, 0, c)
	expectRelease("as planned for wireguard-go", false)
}

// connectTCP returns the client's socket of a new connection, and a function that resets it.
func connectTCP(t *testing.T, from, to datapathtest.Endpoint, at netip.Addr) (socket int, reset func()) {
	l, err := inNetns(t, to.NS.Path, func() (net.Listener, error) { return net.Listen("tcp", netip.AddrPortFrom(at, 0).String()) })
	must(t, err)
	t.Cleanup(func() { l.Close() })

	dialer := net.Dialer{Timeout: longTimeout, Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) { socket = int(fd) })
	}}
	c, err := inNetns(t, from.NS.Path, func() (net.Conn, error) { return dialer.Dial("tcp", l.Addr().String()) })
	must(t, err)
	must(t, c.(*net.TCPConn).SetLinger(0))
	return socket, func() { c.Close() }
}

// sendSegments writes most of TCP's initial window. The result reports whether all of it has left the
// socket, and is no longer charged to it. A single segment, such as a retransmission, may still be.
func sendSegments(t *testing.T, socket int) (isReleased func() bool) {
	mss, err := unix.GetsockoptInt(socket, unix.IPPROTO_TCP, unix.TCP_MAXSEG)
	must(t, err)
	_, err = unix.Write(socket, make([]byte, 8*mss))
	must(t, err)

	return func() bool {
		unsent, err := unix.IoctlGetInt(socket, unix.SIOCOUTQNSD)
		must(t, err)

		var memory [unix.SK_MEMINFO_VARS]uint32
		size := uint32(unsafe.Sizeof(memory))
		_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(socket), unix.SOL_SOCKET, unix.SO_MEMINFO,
			uintptr(unsafe.Pointer(&memory)), uintptr(unsafe.Pointer(&size)), 0)
		if errno != 0 {
			t.Fatal(errno)
		}
		return unsent == 0 && int(memory[unix.SK_MEMINFO_WMEM_ALLOC]) < 6*mss
	}
}
