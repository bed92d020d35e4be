package probe

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/shortage"
)

// errTimeout means that ctx expired before a response arrived.
var errTimeout = errors.New("timed out")

// dial opens a TCP connection in a namespace. It does not block a thread there, because a node runs
// hundreds of health checks per second.
func dial(ctx context.Context, ns datapath.NS, at netip.AddrPort) (net.Conn, error) {
	fd, err := openSocket(ns, at)
	if err != nil {
		return nil, err
	}

	sign(fd)
	err = unix.Connect(fd, sockaddr(at))
	file := os.NewFile(uintptr(fd), "tcp") // after connect, because an unconnected socket polls as writable
	defer file.Close()                     // net.FileConn duplicates the descriptor
	if errors.Is(err, unix.EINPROGRESS) {
		err = waitConnected(ctx, file)
	}

	if errors.Is(err, unix.EADDRNOTAVAIL) && at.Addr().Is6() && !canBind(fd, at.Addr()) {
		err = unix.ENETUNREACH // as for IPv4; the other error would pass for a lack of ports
	}

	// A socket connects to itself if nothing is listening and the kernel picks that port as the source.
	source := localAddr(fd)
	if err == nil && source == at {
		err = unix.ECONNREFUSED
	}
	// Clients need an entry in the target's own table too, but none in that of a virtual machine's gateway.
	if errors.Is(err, errTimeout) && source.Addr() != at.Addr() && ConntrackIsFull(ns) {
		err = shortage.ErrConntrack
	}
	if errors.Is(err, errTimeout) { // the start of the text makes a backend a last resort
		return nil, fmt.Errorf("%w connecting to %s", err, at)
	}
	if err != nil {
		return nil, fmt.Errorf("failed to connect to %s: %w", at, err)
	}

	return net.FileConn(file)
}

// canBind reports whether a socket's namespace has an address.
func canBind(fd int, addr netip.Addr) bool {
	return !errors.Is(unix.Bind(fd, sockaddr(netip.AddrPortFrom(addr, 0))), unix.EADDRNOTAVAIL)
}

// openSocket opens a TCP socket in a namespace, for the address family of at.
func openSocket(ns datapath.NS, at netip.AddrPort) (fd int, err error) {
	family := unix.AF_INET
	if at.Addr().Is6() {
		family = unix.AF_INET6
	}
	open := func() (err error) {
		fd, err = unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK,
			unix.IPPROTO_TCP)
		return err
	}

	if ns.Path == "" {
		err = open()
		return fd, err
	}
	f, err := netns.Open(ns.Path, ns.Inode)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	err = netns.Visit(f, open)
	return fd, err
}

// waitConnected waits for a non-blocking connect to complete.
func waitConnected(ctx context.Context, file *os.File) error {
	raw, err := file.SyscallConn()
	if err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, func() { _ = file.SetWriteDeadline(time.Unix(1, 0)) })
	defer stop()

	var failed error
	err = raw.Write(func(fd uintptr) (done bool) {
		if failed = pendingError(int(fd)); failed != nil {
			return true
		}
		_, err := unix.Getpeername(int(fd))
		return !errors.Is(err, unix.ENOTCONN) // the wake-up may be spurious
	})

	if errors.Is(err, os.ErrDeadlineExceeded) {
		return errTimeout
	}
	return errors.Join(err, failed)
}

// pendingError returns and clears a socket's pending error.
func pendingError(fd int) error {
	code, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ERROR)
	if err == nil && code != 0 {
		return unix.Errno(code)
	}
	return err
}

func sockaddr(at netip.AddrPort) unix.Sockaddr {
	if at.Addr().Is4() {
		return &unix.SockaddrInet4{Addr: at.Addr().As4(), Port: int(at.Port())}
	}
	return &unix.SockaddrInet6{Addr: at.Addr().As16(), Port: int(at.Port())}
}

// localAddr returns a socket's own address, or the zero value if it is unknown.
func localAddr(fd int) netip.AddrPort {
	sa, _ := unix.Getsockname(fd)
	switch sa := sa.(type) {
	case *unix.SockaddrInet4:
		return netip.AddrPortFrom(netip.AddrFrom4(sa.Addr), uint16(sa.Port))
	case *unix.SockaddrInet6:
		return netip.AddrPortFrom(netip.AddrFrom16(sa.Addr), uint16(sa.Port))
	}
	return netip.AddrPort{}
}
