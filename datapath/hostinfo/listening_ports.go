package hostinfo

import (
	"math"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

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
			listeners = append(listeners, listenersIn(proto, ranges[proto])...)
		}
		return nil
	})
	return listeners, err
}

type portRange struct{ first, last uint16 }

// listenersIn returns the listeners with a port in one of the ranges, in the calling thread's
// namespace.
func listenersIn(proto string, ranges []portRange) []datapath.Port {
	if len(ranges) == 0 {
		return nil
	}

	span := ranges[0]
	for _, r := range ranges {
		span = portRange{first: min(span.first, r.first), last: max(span.last, r.last)}
	}

	all, ok := listenersFromSockDiag(proto, span)
	if !ok {
		all = listenersFromProc(proto)
	}

	return slices.DeleteFunc(all, func(p datapath.Port) bool {
		return !slices.ContainsFunc(ranges, func(r portRange) bool {
			return r.first <= p.Port && p.Port <= r.last
		})
	})
}

// listenersFromSockDiag returns the listeners in a range of ports, and reports whether sock_diag
// could list them. It is not used for SCTP, because that would load the kernel's SCTP module.
func listenersFromSockDiag(proto string, span portRange) (listeners []datapath.Port, ok bool) {
	if proto == "sctp" {
		return nil, false
	}
	protocol := uint8(unix.IPPROTO_TCP)
	if proto == "udp" {
		protocol = unix.IPPROTO_UDP
	}

	found, err := sockdiag.Listeners(protocol, span.first, span.last)
	for _, at := range found {
		addr := at.Addr().Unmap()
		if addr.IsUnspecified() && at.Addr().Is6() {
			addr = netip.Addr{}
		}
		listeners = append(listeners, datapath.Port{Proto: proto, Port: at.Port(), At: addr})
	}
	return listeners, err == nil
}

// listenersFromProc returns all listeners. It is slow, because reading the TCP table under /proc
// also scans the connections of all namespaces.
func listenersFromProc(proto string) (listeners []datapath.Port) {
	eachSocket(proto, func(s socket) bool {
		if s.listening {
			if s.ipv4 && !s.local.At.IsValid() {
				s.local.At = netip.IPv4Unspecified()
			}
			listeners = append(listeners, s.local)
		}
		return s.listening || proto != "tcp" // listening TCP sockets come first
	})
	return listeners
}
