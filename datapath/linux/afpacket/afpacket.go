// Package afpacket opens packet(7) sockets in the calling thread's network namespace.
package afpacket

import (
	"errors"
	"fmt"
	"os"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/sockfilter"
)

// Config describes a packet socket. With the zero value, it sends on any link and receives nothing.
type Config struct {
	Link         int                // index of the interface to bind to
	Protocol     uint16             // EtherType to receive, such as unix.ETH_P_ALL
	Filter       sockfilter.Program // selects the frames to receive; nil for all
	NoHeader     bool               // strip the link-layer header
	IncomingOnly bool               // ignore the frames that the link sends
	Timestamps   bool               // record when frames arrive, for ReadTimestamped
}

// Socket opens a blocking socket and returns its file descriptor.
func Socket(c Config) (int, error) { return c.open(0) }

// Open opens a socket that uses Go's network poller, so it supports deadlines.
func Open(c Config) (*os.File, error) {
	fd, err := c.open(unix.SOCK_NONBLOCK)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), "packet socket"), nil
}

// open opens and configures a socket with additional flags of socket(2).
func (c Config) open(flags int) (int, error) {
	typ := unix.SOCK_RAW
	if c.NoHeader {
		typ = unix.SOCK_DGRAM
	}
	fd, err := unix.Socket(unix.AF_PACKET, typ|flags|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, fmt.Errorf("failed to open packet socket: %w", err)
	}

	if err := c.configure(fd); err != nil {
		return 0, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}

// configure binds the socket last, so that it receives nothing before its filter is attached.
func (c Config) configure(fd int) error {
	if len(c.Filter) > 0 {
		if err := c.Filter.Attach(fd); err != nil {
			return err
		}
	}
	if c.IncomingOnly {
		if err := unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1); err != nil {
			return err
		}
	}
	if c.Timestamps {
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TIMESTAMPNS, 1); err != nil {
			return err
		}
	}

	if c.Protocol == 0 {
		return nil
	}
	return Bind(fd, c.Link, c.Protocol)
}

// Bind sets the link and the EtherType that a socket receives.
func Bind(fd, link int, protocol uint16) error {
	return unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: nl.Swap16(protocol), Ifindex: link})
}
