package wireguard

import (
	"errors"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/heddle-net/heddle/internal/testenv"
)

const (
	offset      = device.MessageTransportHeaderSize
	vxlanOffset = 40 + 8 // IPv6 and UDP
)

// newLink moves the test into a new namespace and creates the device test0 there.
func newLink(t *testing.T, offloads int) *batchedLink {
	testenv.NeedRoot(t)
	runtime.LockOSThread() // never unlocked, so the thread exits with the test
	must(t, unix.Unshare(unix.CLONE_NEWNET))
	f, err := TUN("test0")
	must(t, err)
	defer f.Close()
	fd, err := unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	must(t, err)
	link, err := openBatched(fd, offloads, &backlog{}, slog.Default())
	must(t, err)
	t.Cleanup(func() { link.Close() })
	shell(t, `ip link set test0 addrgenmode none multicast off; ip link set test0 up
		ip addr add fd00::1/64 dev test0 nodad`)
	return link
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func shell(t *testing.T, lines string) string {
	t.Helper()
	out, err := exec.Command("sh", "-ec", lines).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", lines, err, out)
	}
	return string(out)
}

// send sends one VXLAN packet per VNI to the device.
func send(t *testing.T, vnis ...byte) {
	c, err := net.Dial("udp6", "[fd00::2]:5380")
	must(t, err)
	defer c.Close()
	for _, vni := range vnis {
		_, err := c.Write([]byte{0: 8, 6: vni, 99: 0})
		must(t, err)
	}
}

func buffers(n int) [][]byte {
	bufs := make([][]byte, n)
	for i := range bufs {
		bufs[i] = make([]byte, device.MaxMessageSize)
	}
	return bufs
}

func read(link tun.Device, most int) ([][]byte, error) {
	bufs, sizes := buffers(most), make([]int, most)
	n, err := link.Read(bufs, sizes, offset)
	for i := range n {
		bufs[i] = bufs[i][:offset+sizes[i]]
	}
	return bufs[:n], err
}

func TestReadReturnsReadyPackets(t *testing.T) {
	link := newLink(t, tunnelOffloads)
	send(t, []byte("abcde")...)
	for _, want := range []string{"abc", "de"} {
		packets, err := read(link, 3)
		must(t, err)
		got := ""
		for _, p := range packets {
			got += string(p[offset+vxlanOffset+6])
		}
		if got != want {
			t.Fatalf("read %q, want %q", got, want)
		}
	}
	ended := make(chan error)
	go func() { _, err := read(link, 3); ended <- err }()
	shell(t, "ip link delete test0")
	if err := <-ended; !errors.Is(err, os.ErrClosed) {
		t.Errorf("reading a deleted link: %v", err)
	}
}

func TestRulesSeeEachVNI(t *testing.T) {
	link := newLink(t, tunnelOffloads)
	shell(t, `nft 'add table inet t; add chain inet t c { type filter hook prerouting priority 0; }
		add rule inet t c udp dport 5380 @th,96,24 2 counter'`)
	send(t, 1, 1, 2, 1)
	packets, err := read(link, 4)
	must(t, err)
	_, err = link.Write(packets, offset)
	must(t, err)
	if rules := shell(t, "nft list ruleset"); !strings.Contains(rules, "packets 1 bytes 148") {
		t.Errorf("the packet with VNI 2 was coalesced with others:\n%s", rules)
	}
}
