package hostinfo

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"syscall"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/probe"
)

// Tracer follows packets through the namespaces of a host. It is safe for concurrent use.
type Tracer struct{ *Host }

// ErrNoAnswer means that a probe got no reply. Its text is sent between nodes and must not change.
var ErrNoAnswer = errors.New("no answer")

// probeText is the payload of a UDP probe. Its length must be even, for arp.Checksum.
const probeText = "heddle trace"

// SendProbe sends a probe from a namespace until it gets a reply or ctx is done. port is ignored
// for ICMP. If the port is closed, the error wraps syscall.ECONNREFUSED.
func (t Tracer) SendProbe(ctx context.Context, ns datapath.NS, p Probe, port uint16) error {
	from, to := netip.AddrPortFrom(p.From, p.Mark), netip.AddrPortFrom(p.To, port)
	if p.Proto == "tcp" {
		return t.resolver.Do(ns, func() error { return probeTCP(ctx, from, to) })
	}

	var echo *net.IPConn
	var udp *net.UDPConn
	err := t.resolver.Do(ns, func() (err error) {
		if p.Proto == "udp" {
			udp, err = net.DialUDP("udp", net.UDPAddrFromAddrPort(from), net.UDPAddrFromAddrPort(to))
		} else {
			echo, err = dialEcho(p.From, p.To)
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("failed to send a probe from %s to %s: %w", p.From, to, err)
	}

	if udp != nil {
		defer udp.Close()
		return probeUDP(ctx, udp)
	}
	defer echo.Close()
	if !getsEchoReply(ctx, echo, p.To, p.Mark) {
		return ErrNoAnswer
	}
	return nil
}

// probeTCP connects from the calling thread's namespace.
func probeTCP(ctx context.Context, from, to netip.AddrPort) error {
	dialer := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(from), Control: probe.Sign}
	c, err := dialer.DialContext(ctx, "tcp", to.String())
	if err != nil {
		if ctx.Err() != nil {
			return ErrNoAnswer
		}
		return err
	}

	// A reset ends the connection at once, whenever the server would have closed it.
	_ = c.(*net.TCPConn).SetLinger(0)
	return c.Close()
}

func probeUDP(ctx context.Context, c *net.UDPConn) error {
	answered := false
	err := exchange(ctx, c, func() { _, _ = c.Write([]byte(probeText)) }, func(reply []byte) bool {
		answered = len(reply) > 0
		return true
	})

	switch {
	case answered:
		return nil
	case errors.Is(err, syscall.ECONNREFUSED):
		return err
	}
	return ErrNoAnswer
}

// RouteResult is the result of a route lookup.
type RouteResult struct {
	Link string // "" if the packets are dropped or there is no route
	Sink string // blackhole, unreachable or prohibit, if a route or routing rule drops the packets
	// SinkRoute is the dropping route in ip-route(8) syntax. It is empty for a routing rule.
	SinkRoute string       `json:",omitempty"`
	Subnet    netip.Prefix `json:",omitzero"` // set if the route is that of Link's own subnet
}

// LookupRoute looks up the route to an address in a namespace.
func (t Tracer) LookupRoute(ns datapath.NS, addr netip.Addr) (result RouteResult, err error) {
	c, err := t.open(ns)
	if err != nil {
		return result, err
	}
	defer c.Close()

	route, err := c.RouteTo(addr)
	result.Sink = blackholeKind(route, err)
	if result.Sink != "" && addr.IsValid() {
		routes, err := c.Routes()
		result.SinkRoute = blackholeRoute(routes, result.Sink, addr)
		return result, err
	}
	if err != nil {
		return RouteResult{}, fmt.Errorf("failed to look up the route to %s: %w", addr, err)
	}
	if paths, err := c.Match(netip.Addr{}, addr); err == nil && paths[0].Connected() {
		result.Subnet = paths[0].Prefix
	}

	links, err := c.Links()
	for _, l := range links {
		if l.Index == route.Link {
			result.Link = l.Name
		}
	}
	return result, err
}

// LinkState returns "up", "down" or "no carrier", or "" if the link does not exist.
func (t Tracer) LinkState(ns datapath.NS, name string) (string, error) {
	c, err := t.open(ns)
	if err != nil {
		return "", err
	}
	defer c.Close()

	links, err := c.Links()
	for _, l := range links {
		if l.Name == name {
			return l.State(), err
		}
	}
	return "", err
}

// Listens reports whether a process in a namespace listens on a port and address.
func (t Tracer) Listens(ns datapath.NS, at datapath.Port) (found bool, err error) {
	err = t.resolver.Do(ns, func() error {
		found = listensAt(at)
		return nil
	})
	return found, err
}
