package netns

import (
	"fmt"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"
)

const (
	udpBuffer = 4 << 20 // UDP receive buffer in bytes, including the kernel's per-packet overhead
	backlog   = 1024    // TCP accept queue length
)

// Listen opens a "udp" or "tcp" socket in a namespace and binds it to an address, which need not be
// assigned yet.
func Listen(ns *os.File, proto string, at netip.AddrPort) (*os.File, error) {
	fd := -1
	err := Visit(ns, func() (err error) {
		fd, err = bindSocket(proto, at)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("failed to listen on %s %s in %s: %w", proto, at, ns.Name(), err)
	}
	return os.NewFile(uintptr(fd), proto), nil
}

func bindSocket(proto string, at netip.AddrPort) (_ int, err error) {
	var address unix.Sockaddr
	family, level, freebind := unix.AF_INET, unix.SOL_IP, unix.IP_FREEBIND
	if at.Addr().Is4() {
		address = &unix.SockaddrInet4{Addr: at.Addr().As4(), Port: int(at.Port())}
	} else {
		address = &unix.SockaddrInet6{Addr: at.Addr().As16(), Port: int(at.Port())}
		family, level, freebind = unix.AF_INET6, unix.SOL_IPV6, unix.IPV6_FREEBIND
	}
	kind := unix.SOCK_DGRAM
	if proto == "tcp" {
		kind = unix.SOCK_STREAM
	}

	fd, err := unix.Socket(family, kind|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	defer func() {
		if err != nil {
			unix.Close(fd)
		}
	}()

	if err := unix.SetsockoptInt(fd, level, freebind, 1); err != nil {
		return -1, err
	}
	if kind == unix.SOCK_DGRAM {
		// Best effort: the socket also works with a smaller buffer.
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, udpBuffer)
		return fd, unix.Bind(fd, address)
	}

	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1); err != nil {
		return -1, err
	}
	if err := unix.Bind(fd, address); err != nil {
		return -1, err
	}
	return fd, unix.Listen(fd, backlog)
}

// OfSocket returns the inode of a socket's network namespace.
func OfSocket(socket *os.File) (inode uint64, err error) {
	raw, err := socket.SyscallConn()
	if err != nil {
		return 0, err
	}

	var failed error
	err = raw.Control(func(fd uintptr) {
		ns, err := unix.IoctlRetInt(int(fd), unix.SIOCGSKNS)
		if err != nil {
			failed = fmt.Errorf("failed to get the namespace of a socket: %w", err)
			return
		}
		f := os.NewFile(uintptr(ns), "socket's namespace")
		defer f.Close()
		inode, failed = InodeOf(f)
	})
	if err == nil {
		err = failed
	}
	return inode, err
}
