package hostinfo

import (
	"errors"
	"math"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/sockdiag"
)

// ListeningPorts returns the host ports on which processes listen. If among is not empty, it looks
// only at those ports, on any address. An IPv4 wildcard socket has the address 0.0.0.0. An IPv6
// one, which may accept both families, has the zero address.
func (h *Host) ListeningPorts(among ...datapath.PortForward) (listeners []datapath.Port, err error) {
	ranges := map[string][]portRange{}
	for _, p := range among {
		ranges[p.Proto] = append(ranges[p.Proto], portRange{first: p.Port, last: p.Port + max(p.Count, 1) - 1})
	}

	err = h.resolver.Visit(datapath.NS{}, func() error {
		for _, proto := range []string{"tcp", "udp", "sctp"} {
			if len(among) == 0 {
				ranges[proto] = []portRange{{first: 1, last: math.MaxUint16}}
			}
			for _, l := range listenersIn(proto, ranges[proto]) {
				p := datapath.Port{Proto: proto, Port: l.Port()}
				if l.Addr() != netip.IPv6Unspecified() {
					p.At = l.Addr()
				}
				listeners = append(listeners, p)
			}
		}
		return nil
	})
	return listeners, err
}

type portRange struct{ first, last uint16 }

// listenersIn returns the listeners with a port in one of the ranges, in the calling thread's
// namespace.
func listenersIn(proto string, ranges []portRange) []datapath.Listener {
	if len(ranges) == 0 {
		return nil
	}

	span := ranges[0]
	for _, r := range ranges {
		span = portRange{first: min(span.first, r.first), last: max(span.last, r.last)}
	}

	var all []datapath.Listener
	err := errors.ErrUnsupported
	if proto != "sctp" { // sock_diag would load the kernel's SCTP module
		all, err = sockdiag.Listeners(proto, span.first, span.last)
	}
	if err != nil {
		all = listenersFromProc(proto)
	}

	return slices.DeleteFunc(all, func(l datapath.Listener) bool {
		return !slices.ContainsFunc(ranges, func(r portRange) bool {
			return r.first <= l.Port() && l.Port() <= r.last
		})
	})
}

// listenersFromProc returns all listeners. It is slow, because reading the TCP table under /proc
// also scans the connections of all namespaces. It does not show IPV6_V6ONLY, which is off by default.
func listenersFromProc(proto string) (listeners []datapath.Listener) {
	eachSocket(proto, func(s socket) bool {
		if s.listening {
			listeners = append(listeners, datapath.Listener{AddrPort: s.local})
		}
		return s.listening || proto != "tcp" // listening TCP sockets come first
	})
	return listeners
}
