package gossip

import (
	"encoding/binary"
	"net"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
)

// delegate implements memberlist's callbacks. They must not block or call back into memberlist.
type delegate struct{ n *Node }

// NodeMeta implements memberlist.Delegate. It returns the number of this node's record, so that
// members notice when theirs is outdated.
func (d delegate) NodeMeta(int) []byte {
	own, _ := d.n.Record(d.n.Self)
	return binary.BigEndian.AppendUint64([]byte{frameVersion}, own.Number)
}

// NotifyMsg implements memberlist.Delegate. memberlist owns the buffer.
func (d delegate) NotifyMsg(b []byte) {
	if !d.n.inbox.put(b) {
		d.n.count("packets dropped: inbox full")
	}
}

// GetBroadcasts, LocalState and MergeRemoteState implement memberlist.Delegate. heddle does not use
// memberlist's broadcast queue or state exchange.
func (d delegate) GetBroadcasts(int, int) [][]byte { return nil }
func (d delegate) LocalState(bool) []byte          { return nil }
func (d delegate) MergeRemoteState([]byte, bool)   {}

// NotifyJoin implements memberlist.EventDelegate.
func (d delegate) NotifyJoin(m *memberlist.Node) {
	id := overlay.NodeID(m.Name)
	if id == d.n.Self {
		return
	}
	d.n.liveness.setMember(id, true)
	d.n.liveness.markAlive(id)
	d.n.pingIfSuspended(id)
	d.n.Paths.Observe(id, pair.NewsIfWatched)

	// Managers do not wait, and a node that has just joined gets all records from one of them.
	nodes := d.n.Trust().Nodes
	neitherIsManager := nodes[id].Role != overlay.Manager && nodes[d.n.Self].Role != overlay.Manager
	outdated := d.isOutdated(m)
	switch {
	case outdated && neitherIsManager:
		d.n.backlog.markAnswered(id)
		d.n.awaitRecord(id, recordNumber(m.Meta))
	case !outdated && !d.n.neverCaughtUp(id):
		// A peer that has missed an update since it was last current is in the backlog already.
		d.n.backlog.markAnswered(id)
	default:
		d.n.backlog.addReachable(id)
	}
}

// NotifyUpdate implements memberlist.EventDelegate. Usually the new record has already arrived.
func (d delegate) NotifyUpdate(m *memberlist.Node) {
	if d.isOutdated(m) {
		d.NotifyJoin(m)
	}
}

// isOutdated reports whether a member announces a newer node record than this node has.
func (d delegate) isOutdated(m *memberlist.Node) bool {
	return d.n.lacksRecord(overlay.NodeID(m.Name), recordNumber(m.Meta))
}

// NotifyLeave implements memberlist.EventDelegate.
func (d delegate) NotifyLeave(m *memberlist.Node) {
	d.n.liveness.setMember(overlay.NodeID(m.Name), false)
	d.n.liveness.markDead(overlay.NodeID(m.Name))
}

// NotifyAlive implements memberlist.AliveDelegate. Any member can announce any node at any address,
// so the node must have been admitted by the managers. Its address must match its record or, until
// that arrives, the cluster state. A node that is rejected too early is announced again by the next
// message, or found by JoinNode.
func (d delegate) NotifyAlive(m *memberlist.Node) error {
	id := overlay.NodeID(m.Name)
	refuse := func(reason, format string, args ...any) error {
		d.n.count("members refused: " + reason)
		return overlay.Errorf(overlay.Denied, format, args...)
	}

	if d.n.isRemovedAnywhere(id) {
		return refuse("removed", "node %.32q was removed from the cluster", id)
	}

	at, found := d.n.expectedAddress(id)
	if id == d.n.Self {
		at, found = d.n.Advertised(), true
	}
	if !found {
		return refuse("unknown to the managers", "node %.32q is not in the cluster state", id)
	}
	if announced := netip.AddrPortFrom(addrOf(m.Addr), m.Port); announced != at {
		return refuse("another address than their record",
			"node %s was announced at %s, but its address is %s", id.Short(), announced, at)
	}
	return nil
}

func addrOf(ip net.IP) netip.Addr {
	a, _ := netip.AddrFromSlice(ip)
	return a.Unmap()
}

// recordNumber returns the node record number from a member's metadata, or 0.
func recordNumber(meta []byte) uint64 {
	if len(meta) != 1+8 || meta[0] != frameVersion { // see NodeMeta
		return 0
	}
	return binary.BigEndian.Uint64(meta[1:])
}

// NotifyPingComplete implements memberlist.PingDelegate.
func (d delegate) NotifyPingComplete(m *memberlist.Node, rtt time.Duration, _ []byte) {
	d.n.liveness.notePing(overlay.NodeID(m.Name), rtt)
	d.n.trips.NotePing(overlay.NodeID(m.Name), rtt)
	d.n.checkPathMTU(overlay.NodeID(m.Name))
}

// AckPayload implements memberlist.PingDelegate.
func (d delegate) AckPayload() []byte { return nil }
