//go:build linux

package engines

import (
	"net/netip"
	"sync"

	"golang.org/x/sys/unix"
)

// heldPorts keeps TCP sockets bound, without listening, so that no other process can bind their
// ports. Published ports are NAT rules, which bind(2) in Docker's bridge driver would not notice.
type heldPorts struct {
	mu  sync.Mutex
	fds map[netip.AddrPort]int
}

// set holds exactly the given ports. One that cannot be bound is skipped: it still forwards, and
// `heddle doctor` reports a process that listens on it.
func (h *heldPorts) set(ports map[netip.AddrPort]bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	for port, fd := range h.fds {
		if !ports[port] {
			_ = unix.Close(fd)
			delete(h.fds, port)
		}
	}

	if h.fds == nil {
		h.fds = map[netip.AddrPort]int{}
	}
	for port := range ports {
		if _, held := h.fds[port]; held {
			continue
		}
		if fd, err := bindTCP(port); err == nil {
			h.fds[port] = fd
		}
	}
}

// bindTCP returns a socket that is bound to addr.
func bindTCP(addr netip.AddrPort) (int, error) {
	family := unix.AF_INET6
	var sockaddr unix.Sockaddr = &unix.SockaddrInet6{Addr: addr.Addr().As16(), Port: int(addr.Port())}
	if addr.Addr().Is4() {
		family = unix.AF_INET
		sockaddr = &unix.SockaddrInet4{Addr: addr.Addr().As4(), Port: int(addr.Port())}
	}

	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}

	if family == unix.AF_INET6 {
		err = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_V6ONLY, 1)
	}
	if err == nil {
		err = unix.Bind(fd, sockaddr)
	}
	if err != nil {
		_ = unix.Close(fd)
		return -1, err
	}
	return fd, nil
}
