package kernel

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// Listening is what stands between heddle and the kernel's notifications.
type Listening struct {
	Inotify error  // why no more directories can be watched, or nil
	Buffer  int    // bytes that the kernel keeps for a reader that is behind
	Wanted  int    // what heddle asks for
	Lost    uint64 // how often more came than was kept
}

// Listening tries what heddle needs to be told of changes.
func (r *notifications) Listening() (l Listening, err error) {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC)
	if l.Inotify = err; err == nil {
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
	var opt error
	err = raw.Control(func(fd uintptr) {
		l.Buffer, opt = unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUF)
	})
	l.Buffer /= 2 // the kernel doubles what it is asked for
	l.Wanted, l.Lost = netlink.NewsBuffer, r.overruns.Load()
	return l, errors.Join(err, opt)
}
