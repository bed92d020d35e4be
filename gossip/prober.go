package gossip

import (
	"cmp"
	"context"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths"
	"github.com/heddle-net/heddle/overlay/paths/pair"
)

// prober implements paths.Gossip.
type prober struct{ *Node }

func (n prober) Published(id overlay.NodeID) (overlay.NodeRecord, bool) {
	return n.directory.published(id)
}

func (n prober) Others() map[overlay.NodeID]bool { return n.directory.others() }

func (n prober) Removed(id overlay.NodeID) bool { return n.isRemovedAnywhere(id) }

func (n prober) IsSuspended(id overlay.NodeID) bool { return n.isSuspended(id) }

func (n prober) Ask(ctx context.Context, id overlay.NodeID, way pair.Way, through overlay.NodeID) bool {
	timeout := replyTimeout + 2*n.trips.To(cmp.Or(through, id))
	if through != "" { // that member's round trip to the peer is not known
		timeout += paths.MaxRoundTrip / 2
	} else if way == pair.ByDetour {
		timeout += 2 * n.trips.Longest()
	}

	_, ok := n.ask(ctx, frame{Way: way, Through: through}, id, timeout)
	return ok
}

// Authenticate also sends this node's record, which the peer needs to find its own route.
func (n prober) Authenticate(ctx context.Context, id overlay.NodeID, at netip.AddrPort) error {
	conn, err := n.wire.Dial(ctx, hostPort(at), id)
	if err != nil {
		return err
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	n.trips.Note(id, conn)

	announcement := frame{Kind: kindNodes, From: n.Self, Nodes: []overlay.SignedNode{n.signedSelf()}}
	if ack, err := sendAndReceive(conn, announcement); err == nil { // the handshake was the proof
		n.AddNodes(ack.Nodes)
	}
	return nil
}

func (n prober) FetchRecords(ctx context.Context, from overlay.NodeID) {
	_ = n.exchange(ctx, from, exchangeDialTimeout) // the next check repeats it
}

func (n prober) Rejoin(id overlay.NodeID, at netip.AddrPort) {
	n.life.begin(func() { _ = n.joinAt(id, at) }) // the daemon keeps seeking it
}

func (n prober) Suspend(id overlay.NodeID, silentSince time.Time) {
	if !n.cannotProbe() && n.liveness.suspendMember(id, silentSince) {
		n.liveness.onSuspended(id)
	}
}

func (n prober) RoutesChanged() {
	n.directory.version.Add(1)
	n.revisions.markChanged()
}
