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
	virtioHeader = 10     // struct virtio_net_hdr, which precedes each packet
	vxlanOffset  = 40 + 8 // IPv6 and UDP
	vxlanHeader  = 8
)

// batchedLink is a TUN device that reads and writes VXLAN-over-IPv6 packets in batches.
//
// wireguard-go builds batches only from TCP and UDP GSO packets. The kernel segments VXLAN packets
// before they reach the device, so each would cross the queues, the socket and the hosts' firewalls
// separately. A batch crosses them as one datagram.
type batchedLink struct {
	tun.Device
	raw     syscall.RawConn
	backlog *backlog
}

// openBatched takes ownership of a descriptor created by TUN.
func openBatched(fd int, b *backlog) (tun.Device, error) {
	link, _, err := tun.CreateUnmonitoredTUNFromFD(fd)
	if err != nil {
		return nil, err
	}

	// Without offloads the kernel delivers complete packets, so the virtio header can be ignored.
	if err := unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, 0); err != nil {
		return nil, fmt.Errorf("failed to disable offloads: %w", err)
	}

	raw, err := link.File().SyscallConn()
	return batchedLink{Device: link, raw: raw, backlog: b}, err
}

// Read waits for one packet, and also returns any others that are ready. offset must leave room for
// virtioHeader.
func (l batchedLink) Read(bufs [][]byte, sizes []int, offset int) (n int, err error) {
	closed := l.raw.Read(func(fd uintptr) (done bool) {
		for limit := min(len(bufs), l.backlog.room()); n < limit; n++ {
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

// Write passes packets to the kernel in runs of the same VNI. wireguard-go coalesces datagrams with
// the same ports, and the VTEP allowlist would see only the VNI of the first.
func (l batchedLink) Write(bufs [][]byte, offset int) (written int, err error) {
	header := func(b []byte) []byte {
		b = b[min(len(b), offset+vxlanOffset):]
		return b[:min(len(b), vxlanHeader)]
	}

	for len(bufs) > 0 {
		run := 1
		for run < len(bufs) && bytes.Equal(header(bufs[run]), header(bufs[0])) {
			run++
		}

		n, writeErr := l.Device.Write(bufs[:run], offset)
		written += n
		err = cmp.Or(err, writeErr)
		bufs = bufs[run:]
	}
	return written, err
}
