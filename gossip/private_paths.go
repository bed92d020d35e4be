package gossip

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/heddle-net/heddle/overlay"
)

// privatePaths are the private addresses at which peers behind 1:1 NAT have proven their identity.
// The map is never modified, so that packets can be routed without a lock.
type privatePaths = map[overlay.NodeID]overlay.PrivatePath

// PrivatePaths returns the proven private addresses of peers. The result must not be modified.
func (d *directory) PrivatePaths() map[overlay.NodeID]overlay.PrivatePath {
	if p := d.private.Load(); p != nil {
		return *p
	}
	return nil
}

// RestorePrivatePaths sets the paths that were proven before a restart.
func (d *directory) RestorePrivatePaths(saved map[overlay.NodeID]overlay.PrivatePath) {
	d.private.Store(&saved)
}

// setPrivatePath replaces a peer's path, or removes it if p is zero. An address belongs to the peer
// that proved it last, because clouds reuse the addresses of deleted instances.
func (d *directory) setPrivatePath(id overlay.NodeID, p overlay.PrivatePath) {
	d.mu.Lock()
	defer d.mu.Unlock()
	next := privatePaths{}
	for other, o := range d.PrivatePaths() {
		if other != id && o.Addr != p.Addr {
			next[other] = o
		}
	}
	if p.Addr.IsValid() {
		next[id] = p
	}
	if !maps.Equal(next, d.PrivatePaths()) {
		d.private.Store(&next)
		d.revisions.markChanged()
		d.pathsChanged.Send()
	}
}

// asUsed returns a record with the addresses at which this node reaches its owner. The caller must
// hold mu.
func (d *directory) asUsed(r overlay.NodeRecord) overlay.NodeRecord {
	if r = d.withoutConflicts(r); !r.Private.IsValid() {
		return r
	}
	if r.Node == d.self { // a manager connects to itself too
		r.Control = netip.AddrPortFrom(r.Private, r.Control.Port())
		return r
	}
	return withPrivatePath(r, d.PrivatePaths()[r.Node])
}

// withPrivatePath applies a peer's path to its record. The peer chooses its path to this node
// independently, so VXLAN packets are accepted from both addresses.
func withPrivatePath(r overlay.NodeRecord, p overlay.PrivatePath) overlay.NodeRecord {
	if !p.Addr.IsValid() || p.Addr != r.Private {
		return r
	}
	if public := r.Gossip.Addr(); r.DataPath() == public && public.Is4() == p.Addr.Is4() {
		switch {
		case !p.InUse:
			r.AltSource = p.Addr
		case public.Is4():
			r.AltSource, r.DataPath4 = public, p.Addr
		default:
			r.AltSource, r.DataPath6 = public, p.Addr
		}
	}
	if p.InUse {
		r.Control = netip.AddrPortFrom(p.Addr, r.Control.Port())
		r.Gossip = netip.AddrPortFrom(p.Addr, r.Gossip.Port())
	}
	return r
}

// privateRouter sends memberlist's traffic over the private paths that are in use. memberlist
// itself knows each node only by its advertised address, which is the same for all members.
type privateRouter struct {
	memberlist.NodeAwareTransport
	nodes *directory
}

func (r privateRouter) route(to memberlist.Address) memberlist.Address {
	if id := overlay.NodeID(to.Name); r.nodes.PrivatePaths()[id].InUse {
		if at := r.nodes.gossipAddress(id); at.IsValid() {
			to.Addr = hostPort(at)
		}
	}
	return to
}

func (r privateRouter) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	return r.NodeAwareTransport.WriteToAddress(b, r.route(to))
}

func (r privateRouter) DialAddressTimeout(to memberlist.Address, timeout time.Duration) (net.Conn, error) {
	return r.NodeAwareTransport.DialAddressTimeout(r.route(to), timeout)
}

// FindPrivatePaths probes the private addresses of peers behind 1:1 NAT until ctx is done, and calls
// save when the paths have changed. It is idle in a cluster without such peers.
func (n *Node) FindPrivatePaths(ctx context.Context, save func(map[overlay.NodeID]overlay.PrivatePath)) {
	f := pathFinder{
		nodes: n.directory, meet: n.meetNode, slots: make(chan struct{}, maxPathProbes),
		switched: func(ctx context.Context, id overlay.NodeID, at netip.AddrPort) {
			n.Log.Info("node is unreachable at its advertised address; using its private address",
				"node", n.directory.name(id), "addr", at.Addr())
			if !n.IsMember(id) {
				_ = n.Join(ctx, []netip.AddrPort{at}) // the daemon keeps seeking missing members
			}
		},
	}
	f.run(ctx, save)
}
