package netlink

import (
	"fmt"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	// NotificationBuffer is the size of a listener's receive buffer, enough for about 40,000
	// notifications.
	NotificationBuffer = 32 << 20
	// MaxNotificationSize is the maximum size of a notification datagram, which may hold several
	// messages of one transaction. The kernel uses one or two pages.
	MaxNotificationSize = 16 << 10
)

// Listen opens a socket in the calling thread's namespace and subscribes it to multicast groups.
func Listen(protocol int, groups ...int) (*os.File, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK,
		protocol)
	if err != nil {
		return nil, fmt.Errorf("failed to open netlink socket for notifications: %w", err)
	}

	addr := &unix.SockaddrNetlink{Family: unix.AF_NETLINK}
	for _, g := range groups {
		addr.Groups |= 1 << (g - 1)
	}
	// Best effort: a smaller buffer only overflows sooner.
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, NotificationBuffer)
	if err := unix.Bind(fd, addr); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("failed to subscribe to netlink notifications: %w", err)
	}
	return os.NewFile(uintptr(fd), "netlink"), nil
}

// Receive reads from a socket opened by Listen until it is closed. It calls handle with the
// notifications and control messages of each datagram, and lost when some were dropped or malformed.
//
// After an overrun, the kernel reports ENOBUFS once and drops every notification until the socket is
// empty. lost is called only then, so that the state that the caller reloads includes all those changes.
func Receive(
	s *os.File, handle func(messages []syscall.NetlinkMessage, oob []byte), lost func(),
) error {
	raw, err := s.SyscallConn()
	if err != nil {
		return err
	}

	buf, oob := make([]byte, MaxNotificationSize), make([]byte, 64)
	hasLoss := false // not reported yet
	for {
		var n, oobn int
		closed := raw.Read(func(fd uintptr) bool {
			n, oobn, _, _, err = unix.Recvmsg(int(fd), buf, oob, 0)
			return err != unix.EAGAIN || hasLoss
		})
		if closed != nil {
			return closed
		}

		switch err {
		case nil:
			if messages, err := syscall.ParseNetlinkMessage(buf[:n]); err == nil {
				handle(messages, oob[:oobn])
			} else {
				hasLoss = true
			}
		case unix.EAGAIN, unix.ENOBUFS: // a second overrun also shows that the socket has been empty
			if hasLoss {
				lost()
			}
			hasLoss = err == unix.ENOBUFS
		case unix.EINTR: // try again
		default:
			return err
		}
	}
}
