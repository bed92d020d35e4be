package wireguard

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/tun"
)

// Sizes in bytes.
const (
	virtioHeader = 10     // struct virtio_net_hdr, which the link puts before each packet
	vxlanOffset  = 40 + 8 // IPv6 and UDP
	vxlanHeader  = 8
)

// batchedLink is a link whose packets are VXLAN's, over IPv6, many at a time.
//
// The library makes batches only of large TCP and UDP segments. The kernel cuts those of VXLAN
// before the link, so that each packet would pass the queues, the socket and the hosts' rules by
// itself. A batch passes them as one datagram.
type batchedLink struct {
	tun.Device
	file    syscall.RawConn
	backlog *backlog
}

// openBatched takes over a descriptor that TUN has made.
func openBatched(fd int, b *backlog) (tun.Device, error) {
	link, _, err := tun.CreateUnmonitoredTUNFromFD(fd)
	if err != nil {
		return nil, err
	}
	// The kernel then gives finished packets, of which its header has nothing to say.
	if err := unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, 0); err != nil {
		return nil, fmt.Errorf("turn offloads off: %w", err)
	}
	file, err := link.File().SyscallConn()
	return batchedLink{link, file, b}, err
}

// Read waits for a packet, and takes those with it that are there already. The offset has to leave
// room for virtioHeader.
func (l batchedLink) Read(bufs [][]byte, sizes []int, offset int) (n int, err error) {
	closed := l.file.Read(func(fd uintptr) (done bool) {
		for most := min(len(bufs), l.backlog.room()); n < most; n++ {
			var size int
			if size, err = unix.Read(int(fd), bufs[n][offset-virtioHeader:]); err != nil {
				break
			}
			sizes[n] = size - virtioHeader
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

// Write hands packets to the kernel, one network's at a time: the library joins datagrams between
// the same ports, and the allow-set sees the VNI of the first alone.
func (l batchedLink) Write(bufs [][]byte, offset int) (written int, err error) {
	header := func(b []byte) []byte {
		b = b[min(len(b), offset+vxlanOffset):]
		return b[:min(len(b), vxlanHeader)]
	}
	for len(bufs) > 0 {
		same := 1
		for same < len(bufs) && bytes.Equal(header(bufs[same]), header(bufs[0])) {
			same++
		}
		n, failed := l.Device.Write(bufs[:same], offset)
		bufs, written, err = bufs[same:], written+n, cmp.Or(err, failed)
	}
	return written, err
}
