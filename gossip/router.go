package gossip

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths"
	"github.com/heddle-net/heddle/overlay/paths/pair"
)

// The recipient's name is the only thing that memberlist passes to its transport along with a packet
// and its address. These names override the route.
const (
	nameUnfragmented = "unfragmented"
	nameDirect       = "direct"
	prefixDetour     = "detour/" // followed by the node's ID
)

const (
	memberlistTCPTimeout = 2 * time.Second
	// pingTrips is the number of round trips that are added to memberlist's timeouts for a stream.
	pingTrips = paths.DialTrips + 1
)

// router is memberlist's transport, which follows the routes. memberlist itself knows each node only
// by its advertised address, which is the same for all members.
type router struct {
	wire
	members *membership
}

var _ memberlist.NodeAwareTransport = router{}

func (r router) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	name, isDetour := strings.CutPrefix(to.Name, prefixDetour)
	switch name {
	case nameUnfragmented:
		return r.WriteUnfragmented(b, to.Addr)
	case nameDirect, "":
		return r.WriteTo(b, to.Addr)
	}

	id := overlay.NodeID(name)
	route := r.members.paths.Pair(id)
	switch {
	case isDetour || !route.IsDirect() || isRelayed(to.Addr) && !knowsBetter(route, to.Addr):
		if sent := r.members.paths.Send(id, b); !sent && isDetour {
			return time.Time{}, paths.ErrNoDetour
		}
		return time.Now(), nil // for memberlist, this is packet loss
	case knowsBetter(route, to.Addr):
		to.Addr = hostPort(route.GossipAddr())
	}
	return r.WriteTo(b, to.Addr)
}

// knowsBetter reports whether a route's address replaces memberlist's. That includes the placeholder of a
// node that has become reachable, because memberlist never changes the address of a live member.
func knowsBetter(route pair.Pair, addr string) bool {
	isReachable := route.Peer.Gossip.IsValid() && !route.Peer.NATed()
	return route.Addr.IsValid() || isReachable && isRelayed(addr)
}

// DialAddressTimeout opens a stream for memberlist, with timeouts that follow the round trip. memberlist
// does not expose which nodes it suspects, but before it suspects one, it tries a stream after the UDP
// ping has failed.
func (r router) DialAddressTimeout(to memberlist.Address, timeout time.Duration) (net.Conn, error) {
	m, id := r.members, overlay.NodeID(to.Name)
	if id == "" {
		return r.DialTimeout(to.Addr, timeout+paths.DialTrips*m.trips.Longest())
	}

	outcome := make(chan error, 1)
	// A ping's timeout grows past the fixed one of other streams while this node reaches no peer.
	if isPing := timeout != memberlistTCPTimeout; isPing {
		m.onLatePing(id, outcome)
	}

	extra := pingTrips * m.trips.To(id)
	ctx, cancel := context.WithTimeout(m.liveness.life, timeout+extra)
	defer cancel()
	conn, err := m.dialGossip(ctx, id, to.Addr, r.DialMember)
	outcome <- err
	if err != nil {
		return nil, err
	}
	m.trips.Note(id, conn)
	return patientConn{Conn: conn, extra: extra}, nil
}

// patientConn extends the deadlines of a connection.
type patientConn struct {
	net.Conn
	extra time.Duration
}

func (c patientConn) SetDeadline(t time.Time) error { return c.Conn.SetDeadline(t.Add(c.extra)) }

// sendDirect sends a packet to a peer's address, and reports false if there is none.
func (m *membership) sendDirect(to overlay.NodeID, packet []byte) bool {
	route := m.paths.Pair(to)
	if !route.HasAddress() || !route.GossipAddr().IsValid() {
		return false
	}
	_ = m.list.SendToAddress(memberlist.Address{Addr: hostPort(route.GossipAddr()), Name: nameDirect}, packet)
	return true
}

// sendByDetour sends a packet inside WireGuard or through a relay, and reports false if there is neither.
func (m *membership) sendByDetour(to overlay.NodeID, packet []byte) bool {
	return m.list.SendToAddress(memberlist.Address{Addr: detourAddr(to), Name: prefixDetour + string(to)}, packet) == nil
}

// detourAddr returns the address that makes the transport take a detour to a node.
func detourAddr(id overlay.NodeID) string {
	return hostPort(netip.AddrPortFrom(overlay.RelayedAddr(id), 1))
}

// dialGossip opens a stream to a peer's gossip port with dial. It uses addr unless the route knows better.
func (m *membership) dialGossip(
	ctx context.Context, id overlay.NodeID, addr string,
	dial func(context.Context, string, overlay.NodeID) (net.Conn, error),
) (net.Conn, error) {
	return m.paths.Follow(ctx, id, func(ctx context.Context, route pair.Pair, isRetry bool) (net.Conn, error) {
		switch {
		case !route.DialsGossip():
			return dial(ctx, detourAddr(id), id)
		case knowsBetter(route, addr) || isRetry:
			return dial(ctx, hostPort(route.GossipAddr()), id)
		}
		return dial(ctx, addr, id)
	})
}
