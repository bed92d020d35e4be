package wireguard

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"

	"github.com/heddle-net/heddle/internal/testenv"
)

const linkMTU = 1440

// newVXLANHost is like newLink, and adds a VXLAN device for host number 1 or 2. Its rule counts the
// packets that arrive, with the matches of the VTEP allowlist.
func newVXLANHost(t *testing.T, host, offloads int) *batchedLink {
	link := newLink(t, offloads)
	shell(t, fmt.Sprintf(`ip link set test0 mtu %[3]d; ip addr add fd01::%[1]d/64 dev test0 nodad
		ip link add vx0 mtu 1370 type vxlan id 7 dstport 5380 local fd01::%[1]d remote fd01::%[2]d
		ip addr add 10.0.0.%[1]d/24 dev vx0; ip addr add fd02::%[1]d/64 dev vx0 nodad; ip link set vx0 up
		nft 'add table inet t; add chain inet t c { type filter hook input priority raw; }
			add rule inet t c meta l4proto udp th dport 5380 @th,96,24 7 counter'`, host, 3-host, linkMTU))
	return link
}

// connect copies packets between two links until the test ends, and counts those from a to b.
func connect(t *testing.T, a, b *batchedLink) *atomic.Int64 {
	var copying sync.WaitGroup
	forward := func(from, to *batchedLink, count *atomic.Int64) {
		bufs, sizes := buffers(conn.IdealBatchSize), make([]int, conn.IdealBatchSize)
		for {
			n, err := from.Read(bufs, sizes, offset)
			if err != nil {
				return
			}
			from.backlog.sent(bufs)
			count.Add(int64(n))

			var packets [][]byte
			for i, size := range sizes[:n] {
				if size > linkMTU {
					t.Errorf("read a packet of %d bytes", size)
				}
				packets = append(packets, bufs[i][:offset+size])
			}
			_, _ = to.Write(packets, offset) // the receiver notices a loss
		}
	}

	var count atomic.Int64
	copying.Go(func() { forward(a, b, &count) })
	copying.Go(func() { forward(b, a, new(atomic.Int64)) })
	t.Cleanup(func() { a.Close(); b.Close(); copying.Wait() })
	return &count
}

// A kernel without offloads verifies the checksums of the other side, as an older node would.
func TestDataCrossesOffloads(t *testing.T) {
	for name, c := range map[string]struct {
		sender, receiver int
		refused          bool // the receiver writes GSO packets that its kernel does not accept
	}{
		"both":                {sender: tunnelOffloads, receiver: tunnelOffloads},
		"only the sender":     {sender: tunnelOffloads},
		"only the receiver":   {receiver: tunnelOffloads},
		"only UDP":            {sender: udpOffloads, receiver: udpOffloads},
		"refused by receiver": {sender: tunnelOffloads, receiver: udpOffloads, refused: true},
	} {
		t.Run(name, func(t *testing.T) {
			receiver := newVXLANHost(t, 2, c.receiver)
			receiver.coalescer.VXLAN = receiver.coalescer.VXLAN || c.refused
			streams, datagrams := listen(t)
			connect(t, newVXLANHost(t, 1, c.sender), receiver)

			for _, host := range []string{"10.0.0.2", "[fd02::2]", "[fd01::2]"} { // the last is outside VXLAN
				checkStream(t, streams, host)
				checkDatagrams(t, datagrams, host)
			}
		})
	}
}

func TestStreamCrossesDevicesWhole(t *testing.T) {
	receiver := newVXLANHost(t, 2, tunnelOffloads)
	if !receiver.coalescer.VXLAN {
		t.Skip("the kernel lacks TUN_F_UDP_TUNNEL_GSO")
	}
	streams, _ := listen(t)
	inReceiver := fmt.Sprintf("nsenter --net=/proc/%d/fd/%d ", unix.Getpid(), openNamespace(t))
	segments := connect(t, newVXLANHost(t, 1, tunnelOffloads), receiver)
	checkStream(t, streams, "10.0.0.2")

	number := func(pattern, command string) int64 {
		n, err := strconv.ParseInt(regexp.MustCompile(pattern).FindStringSubmatch(shell(t, command))[1], 10, 64)
		must(t, err)
		return n
	}
	for where, packets := range map[string]int64{
		"sender's device":  number(`"tx":{"bytes":\d+,"packets":(\d+)`, "ip -j -s link show test0"),
		"receiver's VXLAN": number(`"rx":{"bytes":\d+,"packets":(\d+)`, inReceiver+"ip -j -s link show vx0"),
	} {
		if packets > segments.Load()*3/4 {
			t.Errorf("the %s counted %d packets for %d segments", where, packets, segments.Load())
		}
	}
	if seen := number(`bytes (\d+)`, inReceiver+"nft list ruleset"); seen < streamSize {
		t.Errorf("the receiver's rule matched %d bytes of %d", seen, streamSize)
	}
}

func openNamespace(t *testing.T) int {
	fd, err := unix.Open("/proc/thread-self/ns/net", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	must(t, err)
	t.Cleanup(func() { unix.Close(fd) })
	return fd
}

func listen(t *testing.T) (net.Listener, net.PacketConn) {
	// Go detects IPv6 once per process, on the loopback device of the caller's namespace.
	shell(t, "ip link set lo up")
	streams, err := net.Listen("tcp", ":7000")
	must(t, err)
	t.Cleanup(func() { streams.Close() })
	datagrams, err := net.ListenPacket("udp", ":7000")
	must(t, err)
	t.Cleanup(func() { datagrams.Close() })
	return streams, datagrams
}

func randomBytes(n int) []byte {
	b := make([]byte, n)
	rand.Read(b)
	return b
}

const streamSize = 1<<20 + 1

func checkStream(t *testing.T, l net.Listener, host string) {
	t.Helper()
	out, err := net.DialTimeout("tcp", host+":7000", testenv.Timeout)
	must(t, err)
	in, err := l.Accept()
	must(t, err)
	defer in.Close()

	want := randomBytes(streamSize)
	go func() { _, _ = out.Write(want); out.Close() }()
	must(t, in.SetDeadline(time.Now().Add(testenv.Timeout)))
	if got, err := io.ReadAll(in); err != nil || !bytes.Equal(got, want) {
		t.Fatalf("TCP to %s: the %d bytes that arrived differ from the %d sent: %v", host, len(got), len(want), err)
	}
}

// checkDatagrams sends datagrams as one GSO packet, as QUIC does.
func checkDatagrams(t *testing.T, in net.PacketConn, host string) {
	t.Helper()
	const size = 1001
	out, err := net.Dial("udp", host+":7000")
	must(t, err)
	defer out.Close()
	raw, err := out.(*net.UDPConn).SyscallConn()
	must(t, err)
	must(t, raw.Control(func(fd uintptr) { must(t, unix.SetsockoptInt(int(fd), unix.SOL_UDP, unix.UDP_SEGMENT, size)) }))

	data := randomBytes(10*size + 99)
	_, err = out.Write(data)
	must(t, err)

	must(t, in.SetDeadline(time.Now().Add(testenv.Timeout)))
	got := make([]byte, len(data))
	for want := range slices.Chunk(data, size) {
		if n, _, err := in.ReadFrom(got); err != nil || !bytes.Equal(got[:n], want) {
			t.Fatalf("UDP to %s: the %d bytes that arrived differ from the %d sent: %v", host, n, len(want), err)
		}
	}
}
