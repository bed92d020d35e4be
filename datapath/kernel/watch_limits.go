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
func (q *notifications) Listening() (limits Listening, err error) {
	if fd, err := unix.InotifyInit1(unix.IN_CLOEXEC); err != nil {
		limits.Inotify = err
	} else {
		unix.Close(fd)
	}

	socket, err := netlink.Listen(unix.NETLINK_ROUTE)
	if err != nil {
		return limits, err
	}
	defer socket.Close()
	raw, err := socket.SyscallConn()
	if err != nil {
		return limits, err
	}

	var optErr error
	err = raw.Control(func(fd uintptr) {
		limits.Buffer, optErr = unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUF)
	})
	limits.Buffer /= 2 // the kernel doubles the requested size
	limits.Wanted = netlink.NotificationBuffer
	limits.Lost = q.overruns.Load()
	return limits, errors.Join(err, optErr)
}
