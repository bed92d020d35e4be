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

// setPrivatePath replaces a peer's path, or removes it if path is zero. An address belongs to the
// peer that proved it last, because clouds reuse the addresses of deleted instances.
func (d *directory) setPrivatePath(id overlay.NodeID, path overlay.PrivatePath) {
	d.mu.Lock()
	defer d.mu.Unlock()
	next := privatePaths{}
	for other, otherPath := range d.PrivatePaths() {
		if other != id && otherPath.Addr != path.Addr {
			next[other] = otherPath
		}
	}
	if path.Addr.IsValid() {
		next[id] = path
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
	r = d.withoutConflicts(r)
	if !r.Private.IsValid() {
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
func withPrivatePath(r overlay.NodeRecord, path overlay.PrivatePath) overlay.NodeRecord {
	if !path.Addr.IsValid() || path.Addr != r.Private {
		return r
	}

	public := r.Gossip.Addr()
	if r.DataPath() == public && public.Is4() == path.Addr.Is4() {
		switch {
		case !path.InUse:
			r.AltSource = path.Addr
		case public.Is4():
			r.AltSource, r.DataPath4 = public, path.Addr
		default:
			r.AltSource, r.DataPath6 = public, path.Addr
		}
	}

	if path.InUse {
		r.Control = netip.AddrPortFrom(path.Addr, r.Control.Port())
		r.Gossip = netip.AddrPortFrom(path.Addr, r.Gossip.Port())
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
	finder := pathFinder{
		nodes:        n.directory,
		authenticate: n.authenticateAt,
		onSwitched:   n.joinAtPrivateAddress,
		slots:        make(chan struct{}, maxPathProbes),
	}
	finder.run(ctx, save)
}

// joinAtPrivateAddress lets memberlist find a peer whose private address has come into use.
func (n *Node) joinAtPrivateAddress(ctx context.Context, id overlay.NodeID, at netip.AddrPort) {
	n.Log.Info("node is unreachable at its advertised address; using its private address",
		"node", n.directory.name(id), "addr", at.Addr())
	if !n.IsMember(id) {
		_ = n.Join(ctx, []netip.AddrPort{at}) // the daemon keeps seeking missing members
	}
}
