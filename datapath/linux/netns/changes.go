//go:build linux

package netns

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// Changes tells whether something in a namespace has changed. Unlike a goroutine that waits for
// notifications, it never lags behind the kernel. It keeps the namespace alive, and is not safe for
// concurrent use.
type Changes struct{ fd int }

// WatchChanges subscribes to a set of RTMGRP groups in the calling thread's namespace.
func WatchChanges(groups uint32) (*Changes, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, os.NewSyscallError("socket", err)
	}

	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, 0) // an overflow says as much as a message
	if err := unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: groups}); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("failed to subscribe to netlink notifications: %w", err)
	}
	return &Changes{fd: fd}, nil
}

// Occurred reports whether there was a change since the previous call.
func (c *Changes) Occurred() (changed bool) {
	var discard [1]byte
	for {
		switch _, err := unix.Read(c.fd, discard[:]); err {
		case nil, unix.ENOBUFS:
			changed = true
		case unix.EAGAIN:
			return changed
		default:
			return true
		}
	}
}

// Close ends the subscription. c may be nil.
func (c *Changes) Close() {
	if c != nil && c.fd >= 0 {
		unix.Close(c.fd)
		c.fd = -1
	}
}
