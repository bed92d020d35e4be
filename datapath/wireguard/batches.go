package wireguard

import (
	"cmp"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/wireguard/gso"
)

// Arguments of TUNSETOFFLOAD. Each set includes the one before it.
const (
	udpOffloads    = unix.TUN_F_CSUM | unix.TUN_F_TSO4 | unix.TUN_F_TSO6 | unix.TUN_F_USO4 | unix.TUN_F_USO6 // Linux 6.2
	tunnelOffloads = udpOffloads | tunFlagTunnelGSO | tunFlagTunnelGSOChecksum                               // Linux 6.17

	tunFlagTunnelGSO         = 0x080 // TUN_F_UDP_TUNNEL_GSO
	tunFlagTunnelGSOChecksum = 0x100 // TUN_F_UDP_TUNNEL_GSO_CSUM
)

// batchedLink is a TUN device that reads and writes VXLAN packets in batches, which wireguard-go's own
// device does only for plain TCP and UDP. A batch crosses the queues, the socket and the hosts'
// firewalls as one datagram. If the kernel can, it also crosses the device as one GSO packet.
type batchedLink struct {
	tun.Device
	raw     syscall.RawConn
	backlog *backlog
	log     *slog.Logger

	// Only the reading goroutine uses these.
	readBuffer []byte
	unread     gso.Segments // of the packet in readBuffer
	loggedDrop bool

	writeMu   sync.Mutex
	coalescer gso.Coalescer
	unwritten [][]byte
}

// openBatched takes ownership of a descriptor created by TUN. It uses those of the given offloads that
// the kernel has.
func openBatched(fd, offloads int, b *backlog, log *slog.Logger) (*batchedLink, error) {
	link, name, err := tun.CreateUnmonitoredTUNFromFD(fd)
	if err != nil {
		return nil, err
	}
	if err := unix.IoctlSetPointerInt(fd, unix.TUNSETVNETHDRSZ, gso.HeaderSize); err != nil {
		return nil, fmt.Errorf("failed to set the size of the virtio header: %w", err)
	}

	enable := func(set int) bool { return offloads&set == set && unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, set) == nil }
	hasUDP, hasTunnel := enable(udpOffloads), enable(tunnelOffloads)
	// A kernel that segments VXLAN packets itself computes their checksums while it copies them.
	if !hasTunnel && !enable(0) {
		return nil, fmt.Errorf("failed to disable the offloads of %s", name)
	}

	raw, err := link.File().SyscallConn()
	return &batchedLink{
		Device: link, raw: raw, backlog: b, log: log.With("device", name),
		readBuffer: make([]byte, 128<<10), // more than the device's largest GSO packet
		// VXLAN from a laptop or phone does not end here, and may be for an ordinary socket.
		coalescer: gso.Coalescer{UDP: hasUDP, VXLAN: hasTunnel && name != datapath.DeviceLink},
	}, err
}

// Read waits for one packet, and also returns any others that are ready.
func (l *batchedLink) Read(bufs [][]byte, sizes []int, offset int) (n int, err error) {
	closed := l.raw.Read(func(fd uintptr) (done bool) {
		for limit := min(len(bufs), l.backlog.room()); n < limit; {
			if !l.unread.Done() {
				sizes[n] = l.unread.Next(bufs[n][offset:])
				n++
			} else if err = l.readPacket(int(fd), len(bufs[n])-offset); err != nil {
				break
			}
		}
		return n > 0 || err != unix.EAGAIN
	})

	switch {
	case n > 0:
		l.backlog.read(bufs[:n])
		return n, nil
	case closed != nil, err == unix.EBADFD: // the link was deleted
		return 0, os.ErrClosed
	}
	return 0, err
}

// readPacket reads a packet into l.unread. It drops one that cannot be segmented, because a workload
// can craft such packets, and wireguard-go closes the device after an error.
func (l *batchedLink) readPacket(fd, maxSegment int) error {
	size, err := unix.Read(fd, l.readBuffer)
	if err != nil && err != unix.EINVAL { // EINVAL: no virtio header can describe the packet
		return err
	}
	if err == nil {
		l.unread, err = gso.Split(l.readBuffer[:size], maxSegment)
	}

	if err != nil && !l.loggedDrop {
		l.loggedDrop = true
		l.log.Warn("dropped a packet that cannot be segmented; further ones are not logged", "err", err)
	}
	return nil
}

// Write passes packets to the kernel, coalesced where possible, and returns how many it accepted.
func (l *batchedLink) Write(bufs [][]byte, offset int) (written int, err error) {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()

	l.unwritten = l.unwritten[:0]
	for _, b := range bufs {
		l.unwritten = append(l.unwritten, b[offset:])
	}

	closed := l.raw.Control(func(fd uintptr) { written, err = l.writePackets(int(fd), l.unwritten) })
	if closed != nil || err == unix.EBADFD {
		return written, os.ErrClosed
	}
	return written, err
}

// writePackets continues after an error, and returns the first. A TUN device never blocks a writer.
func (l *batchedLink) writePackets(fd int, packets [][]byte) (written int, err error) {
	for refused := 0; len(packets) > 0; {
		candidates := packets
		if refused > 0 {
			candidates, refused = packets[:1], refused-1
		}

		parts, n := l.coalescer.Next(candidates)
		_, writeErr := unix.Writev(fd, parts)
		if writeErr == unix.EINVAL && n > 1 {
			refused = n // kernels differ in how they validate GSO packets, so write these one at a time
			continue
		}

		if writeErr == nil {
			written += n
		}
		packets, err = packets[n:], cmp.Or(err, writeErr)
	}
	return written, err
}
