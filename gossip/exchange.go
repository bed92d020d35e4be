package gossip

import (
	"context"
	"errors"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/gossip/table"
	"github.com/heddle-net/heddle/overlay"
)

const (
	exchangeInterval    = 10 * time.Second
	exchangeTimeout     = 10 * time.Second
	exchangeDialTimeout = time.Second

	maxSyncExchanges = 8 // concurrent exchanges in one Sync
	addressWait      = 500 * time.Millisecond
	maxRounds        = 256 // rounds per exchange

	maxExchanges        = 128 // exchanges served concurrently
	maxExchangesPerPeer = 16  // of which per peer, including pushes over streams
)

// Sync exchanges digests with all participants of a network and fetches the missing records. Each
// peer learns that this node is a participant before it responds, and pushes to it from then on.
// Sync fails if a live peer does not respond. It also fails if no peer does, because the endpoints
// of dead nodes would then be unknown. In a large cluster, the next attempt asks only the peers that
// are left.
func (n *Node) Sync(ctx context.Context, network overlay.NetworkID, lease overlay.Signed) error {
	since := n.records.beginSync(network, lease, n.backlog.now)
	lease = n.Trust().CurrentLease(lease, network, n.Self)
	var peers []overlay.NodeID
	all := n.records.audience(network)
	for id := range all {
		if !n.liveness.isSuspended(id) {
			peers = append(peers, id)
		}
	}
	answered, err := n.exchangeAll(ctx, peers, since, []part{{Network: network, Lease: &lease}}, n.isGone)
	if err == nil && answered == 0 && len(all) > 0 {
		err = overlay.Errorf(overlay.Unavailable, "cannot sync endpoint records: none of the %d peers is reachable",
			len(all))
	}
	if err == nil {
		n.records.endSync(network)
	}
	return err
}

// isGone reports whether a node is removed, or dead according to memberlist.
func (n *Node) isGone(id overlay.NodeID) bool {
	return n.directory.isRemoved(id) || n.liveness.isDead(id)
}

// Refresh fetches missing records from the given nodes. It fails if any of them is unreachable,
// because that node may host endpoints that no other node knows about.
func (n *Node) Refresh(ctx context.Context, nodes []overlay.NodeID) error {
	peers := slices.DeleteFunc(slices.Clone(nodes), func(id overlay.NodeID) bool {
		return id == n.Self
	})
	if i := slices.IndexFunc(peers, n.liveness.isSuspended); i >= 0 {
		return overlay.Errorf(overlay.Unavailable, "node %s is unreachable",
			n.directory.name(peers[i]))
	}
	_, err := n.exchangeAll(ctx, peers, n.backlog.now(), nil, func(overlay.NodeID) bool { return false })
	return err
}

// exchangeAll exchanges with the nodes concurrently and returns how many exchanges succeeded. The
// error is the first failure for which ignorable returned false. In a large cluster, it skips
// the nodes that have been current since the given backlog time, and compares checksums with the
// others first.
func (n *Node) exchangeAll(
	ctx context.Context, peers []overlay.NodeID, since uint64, leases []part,
	ignorable func(overlay.NodeID) bool,
) (answered int, err error) {
	var g errgroup.Group // a failure does not cancel the others
	var done atomic.Int64
	large := n.IsLarge()
	if large {
		g.SetLimit(maxComparisons)
	} else {
		g.SetLimit(maxSyncExchanges)
	}
	for _, id := range peers {
		g.Go(func() error {
			n.waitForRecord(ctx, id)
			var err error
			if !large {
				err = n.exchange(ctx, id, exchangeTimeout)
			} else if err = n.catchUp(ctx, id, since, leases); err != nil && ctx.Err() == nil {
				n.backlog.add(id) // it tries a stream, in case only UDP is blocked
			}
			switch {
			case err == nil:
				done.Add(1)
				if large && len(leases) > 0 { // matching checksums may have replaced the exchange
					n.records.markHeard(leases[0].Network, id)
				}
			case ignorable(id):
				return nil
			}
			return err
		})
	}
	err = g.Wait()
	return int(done.Load()), err
}

// waitForRecord waits briefly for the address of a node that has just joined.
func (n *Node) waitForRecord(ctx context.Context, id overlay.NodeID) {
	ctx, cancel := context.WithTimeout(ctx, addressWait)
	defer cancel()
	tick := time.NewTicker(addressWait / 100)
	defer tick.Stop()
	for {
		if _, err := n.addressOf(id); err == nil {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// recompareDelay is how long anti-entropy waits for pushes to arrive before it compares again.
const recompareDelay = time.Second

// runAntiEntropy runs periodic anti-entropy exchanges with one peer per network, unless their
// checksums match.
func (n *Node) runAntiEntropy(ctx context.Context) {
	for {
		pause := time.NewTimer(exchangeInterval/2 + rand.N(exchangeInterval))
		select {
		case <-ctx.Done():
			pause.Stop()
			return
		case <-pause.C:
		}
		for _, id := range n.pickPartners() {
			if n.agreesWith(ctx, id) {
				continue
			}
			// The timeout keeps a peer with a large backlog from delaying the others.
			attempt, cancel := context.WithTimeout(ctx, exchangeTimeout)
			err := n.exchange(attempt, id, exchangeDialTimeout)
			cancel()
			if err != nil && ctx.Err() == nil {
				n.count("exchanges failed")
				n.Log.Debug("periodic exchange failed; will retry", "node", id, "err", err)
			}
		}
	}
}

// agreesWith reports whether a peer's checksum of all records matches this node's. In a large
// cluster, some push is often under way, so a mismatch counts only if it is still there a moment
// later.
func (n *Node) agreesWith(ctx context.Context, id overlay.NodeID) bool {
	same, err := n.compare(ctx, id, scopeAll, nil)
	if same || err != nil || !n.IsLarge() {
		return same
	}
	select {
	case <-ctx.Done():
		return false
	case <-time.After(recompareDelay):
	}
	same, _ = n.compare(ctx, id, scopeAll, nil)
	return same
}

// pickPartners chooses a live node from the whole cluster, and one from each of the record sources.
// In a large cluster, one node may stand for several of them.
func (n *Node) pickPartners() []overlay.NodeID {
	chosen := map[overlay.NodeID]bool{}
	large := n.IsLarge()
	for _, ids := range slices.Insert(n.records.sources(), 0, n.directory.others()) {
		if large && slices.ContainsFunc(slices.Collect(maps.Keys(chosen)), func(id overlay.NodeID) bool { return ids[id] }) {
			continue
		}
		for id := range ids { // map order is random enough
			if id != n.Self && !n.liveness.isSuspended(id) {
				chosen[id] = true
				break
			}
		}
	}
	return slices.Collect(maps.Keys(chosen))
}

// exchange synchronizes this node with another, in as many rounds as necessary. dialTimeout limits
// each connection attempt.
func (n *Node) exchange(ctx context.Context, id overlay.NodeID, dialTimeout time.Duration) error {
	var before [2]inventory
	begun := n.backlog.now()
	for range maxRounds {
		held, more, err := n.round(ctx, id, dialTimeout)
		if err == nil && !more && n.IsLarge() {
			n.backlog.markCurrent(id, begun)
		}
		if err != nil {
			return err
		}
		if !more {
			for network := range held[1].networks { // those that both nodes follow
				n.records.markHeard(network, id)
			}
			return nil
		}
		if reflect.DeepEqual(held, before) {
			break
		}
		before = held
	}
	return overlay.Errorf(overlay.Unavailable, "exchange with node %s is making no progress because records are being rejected; check the logs on both nodes", id.Short())
}

// inventory summarizes the records that a node reports having.
type inventory struct {
	networks map[overlay.NetworkID]table.Digest
	nodes    map[overlay.NodeID]uint64
}

func inventoryOf(f frame) inventory { return inventory{digestsOf(f), f.NodeNumbers} }

func digestsOf(f frame) map[overlay.NetworkID]table.Digest {
	d := map[overlay.NetworkID]table.Digest{}
	for _, p := range f.Networks {
		d[p.Network] = p.Digest
	}
	return d
}

// round runs one round of an exchange. Both sides send their digests, and each receives as much of
// what it lacks as fits in one frame. It returns both inventories and reports whether more remains.
func (n *Node) round(
	ctx context.Context, id overlay.NodeID, dialTimeout time.Duration,
) (held [2]inventory, more bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	err = n.withStream(ctx, id, dialTimeout, func(c net.Conn) error {
		ours := n.digestFrame(id)
		ours.More = true
		if err := send(c, ours); err != nil {
			return err
		}
		theirs, err := receive(c) // the records that this node lacks
		if err != nil {
			return err
		}
		if theirs.From != id {
			return overlay.Errorf(overlay.Denied, "node %s sent a frame as node %s", id.Short(),
				theirs.From.Short())
		}
		n.liveness.markAnswered(id)
		n.mergeNodes(theirs)
		unknownKey := n.records.merge(id, theirs.Networks)
		give := n.missingFrame(theirs)
		give.Kind = kindGive
		if err := send(c, give); err != nil {
			return err
		}
		// The peer closes the stream once it has merged the frame.
		if _, err := receive(c); !errors.Is(err, io.EOF) {
			return overlay.Errorf(overlay.Unavailable,
				"node %s did not confirm receipt of the records: %w", id.Short(), err)
		}
		held, more = [2]inventory{inventoryOf(ours), inventoryOf(theirs)}, theirs.More || give.More
		if unknownKey { // failing keeps the unverified endpoints in the kernel
			return overlay.Errorf(overlay.Unavailable, "node %s sent leases signed with a key that this node has not yet received from a manager", id.Short())
		}
		return nil
	})
	return held, more, err
}

// probe returns nil if the node accepts a stream, which authenticates it, and responds on it. In a
// large cluster, acknowledging a packet is enough; only the node can know the packet's ID.
func (n *Node) probe(ctx context.Context, id overlay.NodeID) error {
	if n.IsLarge() {
		pingCtx, cancel := context.WithTimeout(ctx, probeTimeout/2+n.trips.to(id)+4*n.backlog.congestion.stretch(0))
		_, ok := n.pushes.request(pingCtx, id, n.emptyFrame())
		cancel()
		if ok {
			return nil
		}
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout+(dialTrips+1)*n.trips.to(id))
	defer cancel()
	return n.withStream(ctx, id, probeTimeout, func(c net.Conn) error {
		if err := send(c, frame{Kind: kindNodes, From: n.Self}); err != nil {
			return err
		}
		_, err := receive(c)
		return err
	})
}

// digestFrame returns this node's digests for the networks that it shares with a peer.
func (n *Node) digestFrame(with overlay.NodeID) frame {
	f := frame{Kind: kindAsk, From: n.Self, Hello: &n.Hello, Networks: n.records.digests(with)}
	n.directory.digest(&f)
	return f
}

// missingFrame returns the records that the sender of f lacks, up to the size limit.
func (n *Node) missingFrame(f frame) frame {
	out := frame{From: n.Self}
	var more bool
	out.Nodes, out.More = n.directory.missing(f)
	out.Networks, more = n.records.missing(f.From, f.Networks)
	out.More = out.More || more
	return out
}

// serveExchanges serves incoming streams until ctx is done.
func (n *Node) serveExchanges(ctx context.Context) {
	var all sync.WaitGroup
	defer all.Wait()
	limiter := newConnLimiter[overlay.NodeID](maxExchanges, maxExchangesPerPeer)
	for {
		select {
		case <-ctx.Done():
			return
		case c := <-n.wire.Exchanges():
			v := limiter.acquire(c.peer)
			if v == nil {
				n.refused("exchange", c.peer, overlay.Errorf(overlay.Exhausted,
					"too many concurrent exchanges; the limits are %d per node and %d in total", maxExchangesPerPeer, maxExchanges))
				c.Close()
				continue
			}
			all.Go(func() {
				defer limiter.release(c.peer)
				n.serveStream(ctx, c, v.largeReads)
			})
		}
	}
}

// serveStream serves one stream. largeReads serializes the reading of large frames across the
// peer's streams.
func (n *Node) serveStream(ctx context.Context, c stream, largeReads chan struct{}) {
	defer c.Close()
	stop := context.AfterFunc(ctx, func() { c.Close() })
	defer stop()
	n.trips.note(c.peer, c.Conn)
	_ = c.SetDeadline(time.Now().Add(exchangeTimeout))
	f, err := receiveLimited(c, largeReads)
	if err == nil && f.From != c.peer {
		err = overlay.Errorf(overlay.Denied, "node %s sent a frame as node %s", c.peer.Short(), f.From.Short())
	}
	if err == nil && n.isRemovedAnywhere(c.peer) {
		err = overlay.Errorf(overlay.Denied, "node %s was removed from the cluster", c.peer.Short())
	}
	if err == nil {
		// The suspended node has authenticated, so check right away whether it is reachable.
		if n.liveness.isSuspended(f.From) {
			n.backlog.addReachable(f.From)
		}
		err = n.serveExchange(ctx, c, f, largeReads)
	}
	if err != nil && !errors.Is(err, context.Canceled) {
		n.refused("frame", c.peer, err)
	}
}

// serveExchange responds to the first frame of a stream.
func (n *Node) serveExchange(ctx context.Context, c stream, f frame, largeReads chan struct{}) error {
	switch f.Kind {
	case kindPush:
		n.records.merge(f.From, f.Networks)
		applied := make(chan struct{})
		n.whenApplied(sync.OnceFunc(func() { close(applied) }))
		select {
		case <-applied:
			return send(c, n.ack(f))
		case <-ctx.Done():
			return nil
		case <-time.After(pushTimeout): // the sender has stopped waiting
			return nil
		}
	case kindNodes:
		n.mergeNodes(f)
		return send(c, n.ackNodes(f))
	case kindAsk:
	default:
		return overlay.Errorf(overlay.Unread, "unknown frame kind %.20q at the start of a stream", f.Kind)
	}
	n.mergeNodes(f)
	n.records.learnParticipants(f.From, f.Networks)
	mine := n.digestFrame(f.From)
	out := n.missingFrame(f)
	out.Kind, out.Hello, out.NodeNumbers = kindGive, mine.Hello, mine.NodeNumbers
	out.Removals = mine.Removals
	held := digestsOf(mine)
	for i, p := range out.Networks {
		out.Networks[i].Digest = held[p.Network]
	}
	if err := send(c, out); err != nil {
		return err
	}
	theirs, err := receiveLimited(c, largeReads)
	if err != nil {
		return err
	}
	n.mergeNodes(theirs)
	n.records.merge(f.From, theirs.Networks)
	return nil
}
