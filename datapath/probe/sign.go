package probe

import (
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// Sign is a Control function for net.Dialer. It keeps a connection from counting as an attempt of the
// workload in whose namespace it is opened.
func Sign(_, _ string, c syscall.RawConn) error {
	return c.Control(func(fd uintptr) { sign(int(fd)) })
}

// sign ignores errors, because a socket lacks the options of the other address family, and works without any.
func sign(fd int) {
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_TTL, datapath.ProbeTTL)
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_UNICAST_HOPS, datapath.ProbeTTL)
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PRIORITY, datapath.ProbePriority)
}
