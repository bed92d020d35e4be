package gossip

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/heddle-net/heddle/internal/tcpconn"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/route"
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
	pingTrips = dialTrips + 1

	relayWait = 2 * time.Second // see dialByDetour
)

var errNoDetour = errors.New("the node is not reachable directly, and this node has no relay")

// router is memberlist's transport, which follows the routes. memberlist itself knows each node only
// by its advertised address, which is the same for all members.
type router struct {
	wire
	members *membership
}

var _ memberlist.NodeAwareTransport = router{}

func (r router) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	name, byDetour := strings.CutPrefix(to.Name, prefixDetour)
	switch name {
	case nameUnfragmented:
		return r.WriteUnfragmented(b, to.Addr)
	case nameDirect, "":
		return r.WriteTo(b, to.Addr)
	}

	id := overlay.NodeID(name)
	pair := r.members.nodes.pair(id)
	switch {
	case byDetour || !pair.IsDirect() || isRelayed(to.Addr) && !pair.Addr.IsValid():
		if sent := r.members.detour != nil && r.members.detour.Send(id, b); !sent && byDetour {
			return time.Time{}, errNoDetour
		}
		return time.Now(), nil // for memberlist, this is packet loss
	case pair.Addr.IsValid():
		to.Addr = hostPort(pair.GossipAddr())
	}
	return r.WriteTo(b, to.Addr)
}

// DialAddressTimeout opens a stream for memberlist, with timeouts that follow the round trip. memberlist
// does not expose which nodes it suspects, but before it suspects one, it tries a stream after the UDP
// ping has failed.
func (r router) DialAddressTimeout(to memberlist.Address, timeout time.Duration) (net.Conn, error) {
	m, id := r.members, overlay.NodeID(to.Name)
	if id == "" {
		return r.DialTimeout(to.Addr, timeout+dialTrips*m.trips.longest())
	}

	outcome := make(chan error, 1)
	// A ping's timeout grows past the fixed one of other streams while this node reaches no peer.
	if isPing := timeout != memberlistTCPTimeout; isPing {
		m.onLatePing(id, outcome)
	}

	extra := pingTrips * m.trips.to(id)
	ctx, cancel := context.WithTimeout(m.liveness.life, timeout+extra)
	defer cancel()
	conn, err := m.dialGossip(ctx, id, to.Addr, r.DialMember)
	outcome <- err
	if err != nil {
		return nil, err
	}
	m.trips.note(id, conn)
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
	pair := m.nodes.pair(to)
	if !pair.HasAddress() || !pair.GossipAddr().IsValid() {
		return false
	}
	_ = m.list.SendToAddress(memberlist.Address{Addr: hostPort(pair.GossipAddr()), Name: nameDirect}, packet)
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
	conn, _, err := m.followRoute(ctx, id, func(ctx context.Context, pair route.Pair, isRetry bool) (net.Conn, error) {
		switch {
		case !pair.DialsGossip():
			return dial(ctx, detourAddr(id), id)
		case pair.Addr.IsValid() || isRetry:
			return dial(ctx, hostPort(pair.GossipAddr()), id)
		}
		return dial(ctx, addr, id)
	})
	return conn, err
}

// followRoute calls dial, and again whenever the peer's address changes before it has succeeded. It
// returns the epoch of the connection's address. A failure has the route checked.
func (m *membership) followRoute(
	ctx context.Context, id overlay.NodeID,
	dial func(ctx context.Context, pair route.Pair, isRetry bool) (net.Conn, error),
) (conn net.Conn, epoch context.Context, err error) {
	for isRetry := false; ; isRetry = true {
		epoch = m.nodes.epochOf(id)
		pair := m.nodes.pair(id)
		attempt, cancel := context.WithCancel(ctx)
		stop := context.AfterFunc(epoch, cancel)
		conn, err = dial(attempt, pair, isRetry)
		stop()
		cancel()

		if err != nil && epoch.Err() != nil && ctx.Err() == nil {
			continue
		}
		if err == nil || errors.Is(err, context.Canceled) || !pair.HasAddress() || m.isSimplyDown(pair) {
			return conn, epoch, err
		}
		switch resultOf(err) {
		case route.Silent, route.Foreign:
			m.nodes.doubt(id, noConnection)
		case route.Refused:
			m.nodes.doubt(id, noReply)
		}
		return conn, epoch, err
	}
}

// DialControl opens an unauthenticated stream to a node's control port: at its address if there is one,
// and otherwise by a detour. at is used for a node without a record. The stream is closed if the node's
// address changes.
func (n *Node) DialControl(ctx context.Context, id overlay.NodeID, at netip.AddrPort) (net.Conn, error) {
	return n.dialControl(ctx, id, at, n.Detour)
}

// DialDirect is like DialControl, but never takes a detour.
func (n *Node) DialDirect(ctx context.Context, id overlay.NodeID, at netip.AddrPort) (net.Conn, error) {
	return n.dialControl(ctx, id, at, nil)
}

func (n *Node) dialControl(ctx context.Context, id overlay.NodeID, at netip.AddrPort, detour Detour) (net.Conn, error) {
	conn, epoch, err := n.followRoute(ctx, id, func(ctx context.Context, pair route.Pair, _ bool) (net.Conn, error) {
		if !pair.HasAddress() && detour != nil {
			return dialByDetour(ctx, detour, pair)
		}

		to := at
		if record, ok := n.Record(id); ok {
			to = record.Control
		}
		if pair.Addr.IsValid() || pair.ControlPort != 0 {
			to = pair.ControlAddr()
		}
		if overlay.IsRelayedAddr(to.Addr()) {
			return nil, errNoDetour
		}

		conn, err := tcpconn.Connect(ctx, to.String())
		if err != nil {
			return nil, classifyConnect(err)
		}
		return conn, nil
	})
	if err != nil {
		return nil, err
	}
	return tcpconn.CloseWith(epoch, conn), nil
}

// dialByDetour opens a stream to a peer's control port. If the pair has chosen its own relay, it keeps
// trying for a moment, because the two nodes may still be connecting to that.
func dialByDetour(ctx context.Context, detour Detour, pair route.Pair) (net.Conn, error) {
	for end := time.Now().Add(relayWait); ; {
		conn, err := detour.DialControl(ctx, pair.Peer.Node)
		if err == nil || !pair.Unreached || time.Now().After(end) || !sleep(ctx, minResend) {
			return conn, err
		}
	}
}
