package netlink

import (
	"fmt"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	// NewsBuffer is how many bytes of notifications the kernel may keep for a reader that is
	// behind: 40,000 of them.
	NewsBuffer = 32 << 20
	// NewsSize is the most that one datagram has, of one message or several of a transaction: the
	// kernel makes them of a page or two.
	NewsSize = 16 << 10
)

// Listen opens a socket for notifications, in the namespace of the calling thread.
func Listen(protocol int, groups ...int) (*os.File, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK,
		protocol)
	if err != nil {
		return nil, fmt.Errorf("open a socket for notifications: %w", err)
	}
	a := &unix.SockaddrNetlink{Family: unix.AF_NETLINK}
	for _, g := range groups {
		a.Groups |= 1 << (g - 1)
	}
	// more are lost without
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, NewsBuffer)
	if err := unix.Bind(fd, a); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("subscribe to notifications: %w", err)
	}
	return os.NewFile(uintptr(fd), "netlink"), nil
}

// Receive passes on what such a socket tells, and the control messages that came with it, until it
// is closed.
func Receive(
	s *os.File, tell func(messages []syscall.NetlinkMessage, oob []byte), lost func(),
) error {
	raw, err := s.SyscallConn()
	if err != nil {
		return err
	}
	buf, oob := make([]byte, NewsSize), make([]byte, 64)
	for {
		var n, oobn int
		if closed := raw.Read(func(fd uintptr) bool {
			n, oobn, _, _, err = unix.Recvmsg(int(fd), buf, oob, 0)
			return err != unix.EAGAIN
		}); closed != nil {
			return closed
		}
		switch err {
		case nil:
			if messages, err := syscall.ParseNetlinkMessage(buf[:n]); err == nil {
				tell(messages, oob[:oobn])
			}
		case unix.ENOBUFS:
			lost()
		case unix.EINTR:
		default:
			return err
		}
	}
}
