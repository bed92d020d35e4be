package datapath

import "net/netip"

// Listener is a listening TCP or SCTP socket, or an unconnected UDP socket. Its address is not IPv4-mapped.
type Listener struct {
	netip.AddrPort
	IsIPv6Only bool // it is at [::], and has IPV6_V6ONLY
}

// Accepts reports whether the socket receives what is sent to its port at a local address.
func (l Listener) Accepts(addr netip.Addr) bool {
	switch l.Addr() {
	case netip.IPv4Unspecified():
		return addr.Is4()
	case netip.IPv6Unspecified():
		return addr.Is6() || addr.Is4() && !l.IsIPv6Only
	}
	return l.Addr() == addr
}

func (l Listener) String() string {
	if l.IsIPv6Only {
		return l.AddrPort.String() + " (IPv6 only)"
	}
	return l.AddrPort.String()
}

// Wildcard returns where a server should listen to accept connections to a port at addr.
func Wildcard(addr netip.Addr, port uint16) netip.AddrPort {
	if addr.Is6() {
		return netip.AddrPortFrom(netip.IPv6Unspecified(), port)
	}
	return netip.AddrPortFrom(netip.IPv4Unspecified(), port)
}
