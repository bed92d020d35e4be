package tcpconn

import (
	"cmp"
	"math"
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// minRTT returns the shortest round-trip time that the kernel has measured, or 0.
func minRTT(c *net.TCPConn) (rtt time.Duration) {
	raw, err := c.SyscallConn()
	if err != nil {
		return 0
	}
	_ = raw.Control(func(fd uintptr) { // fails only if c is closed
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		if err == nil && info.Min_rtt != math.MaxUint32 { // the value before the first sample
			rtt = time.Duration(info.Min_rtt) * time.Microsecond
		}
	})
	return rtt
}

// maxSegment is the largest TCP segment that fits into the minimum IPv6 MTU of 1280 bytes.
const maxSegment = 1280 - 40 - 20

// limitSegments is a net.ListenConfig.Control function that sets the maximum segment size.
func limitSegments(_, _ string, c syscall.RawConn) (err error) {
	controlErr := c.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG, maxSegment)
	})
	return cmp.Or(controlErr, err)
}
