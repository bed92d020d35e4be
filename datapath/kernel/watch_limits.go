package kernel

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// Listening describes the limits on receiving kernel notifications.
type Listening struct {
	Inotify error  // why no more directories can be watched, or nil
	Buffer  int    // receive buffer size in bytes
	Wanted  int    // the size that heddle requests
	Lost    uint64 // number of overruns
}

// Listening checks the resources that heddle needs to receive notifications.
func (r *notifications) Listening() (l Listening, err error) {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC)
	l.Inotify = err
	if err == nil {
		unix.Close(fd)
	}

	s, err := netlink.Listen(unix.NETLINK_ROUTE)
	if err != nil {
		return l, err
	}
	defer s.Close()
	raw, err := s.SyscallConn()
	if err != nil {
		return l, err
	}

	var optErr error
	err = raw.Control(func(fd uintptr) {
		l.Buffer, optErr = unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUF)
	})
	l.Buffer /= 2 // the kernel doubles the requested size
	l.Wanted, l.Lost = netlink.NotificationBuffer, r.overruns.Load()
	return l, errors.Join(err, optErr)
}
