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
	exchangeEvery = 10 * time.Second
	exchangeTime  = 10 * time.Second
	dialTime      = time.Second

	syncWidth = 8 // exchanges of one Sync at the same time
	whereTime = 500 * time.Millisecond
	maxRounds = 256 // of one exchange

	maxExchanges = 128 // that are answered at the same time
	maxOfPeer    = 16  // of them with one node: its pushes come by streams, too
)

// Sync exchanges digests of a network with all its participants and fetches what is missing.
// They learn that this node takes part, before they answer: from then on they push to it. It
// fails when one that lives did not answer, or none did: what only the dead host is not known then.
func (n *Node) Sync(ctx context.Context, network overlay.NetworkID, lease overlay.Signed) error {
	n.records.setLease(network, lease)
	var ask []overlay.NodeID
	all := n.records.audience(network)
	for id := range all {
		if !n.liveness.suspends(id) {
			ask = append(ask, id)
		}
	}
	answered, err := n.exchangeAll(ctx, ask, n.isGone)
	if err == nil && answered == 0 && len(all) > 0 {
		err = overlay.Errorf(overlay.Unavailable, "none of the %d nodes that know answers",
			len(all))
	}
	return err
}

// isGone says whether a node that has not answered is out of the cluster, or dead as
// membership sees it.
func (n *Node) isGone(id overlay.NodeID) bool {
	return n.directory.isRemoved(id) || n.liveness.isDead(id)
}

// Refresh fetches what this node lacks from the nodes, and fails when one of them does not answer:
// one that is down or cut off may host what nobody else has heard of.
func (n *Node) Refresh(ctx context.Context, nodes []overlay.NodeID) error {
	ask := slices.DeleteFunc(slices.Clone(nodes), func(id overlay.NodeID) bool {
		return id == n.Self
	})
	if i := slices.IndexFunc(ask, n.liveness.suspends); i >= 0 {
		return overlay.Errorf(overlay.Unavailable, "node %s does not answer",
			n.directory.name(ask[i]))
	}
	_, err := n.exchangeAll(ctx, ask, func(overlay.NodeID) bool { return false })
	return err
}

// exchangeAll exchanges with nodes beside each other, and says with how many it did. Its error is
// of the first that failed and was not excused by then.
func (n *Node) exchangeAll(
	ctx context.Context, ask []overlay.NodeID, excused func(overlay.NodeID) bool,
) (answered int, err error) {
	var g errgroup.Group // one that fails does not end the others
	var done atomic.Int64
	g.SetLimit(syncWidth)
	for _, id := range ask {
		g.Go(func() error {
			n.waitForRecord(ctx, id)
			err := n.exchange(ctx, id, exchangeTime)
			switch {
			case err == nil:
				done.Add(1)
			case excused(id):
				return nil
			}
			return err
		})
	}
	err = g.Wait()
	return int(done.Load()), err
}

// waitForRecord waits for the record of a node that has come in a moment ago.
func (n *Node) waitForRecord(ctx context.Context, id overlay.NodeID) {
	ctx, cancel := context.WithTimeout(ctx, whereTime)
	defer cancel()
	tick := time.NewTicker(whereTime / 100)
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

// exchangeOnTimer meets one of each network now and then.
func (n *Node) exchangeOnTimer(ctx context.Context) {
	for {
		pause := time.NewTimer(exchangeEvery/2 + rand.N(exchangeEvery))
		select {
		case <-ctx.Done():
			pause.Stop()
			return
		case <-pause.C:
		}
		for _, id := range n.pickPartners() {
			// whoever has more for this node holds up no other
			turn, cancel := context.WithTimeout(ctx, exchangeTime)
			err := n.exchange(turn, id, dialTime)
			cancel()
			if err != nil && ctx.Err() == nil {
				n.count("exchanges failed")
				n.Log.Debug("exchange failed; the timer tries again", "node", id, "err", err)
			}
		}
	}
}

// pickPartners chooses a living node for each network, and one at all.
func (n *Node) pickPartners() []overlay.NodeID {
	chosen := map[overlay.NodeID]bool{}
	for _, ids := range append(n.records.sources(), n.directory.others()) {
		for id := range ids { // the order of a map is random enough
			if id != n.Self && !n.liveness.suspends(id) {
				chosen[id] = true
				break
			}
		}
	}
	return slices.Collect(maps.Keys(chosen))
}

// exchange brings this node and another to the same knowledge, in as many rounds as that takes. It
// gives up when no stream stands after a while.
func (n *Node) exchange(ctx context.Context, id overlay.NodeID, patience time.Duration) error {
	var before [2]holding
	for range maxRounds {
		held, more, err := n.round(ctx, id, patience)
		if err != nil || !more {
			return err
		}
		if reflect.DeepEqual(held, before) {
			break
		}
		before = held
	}
	return overlay.Errorf(overlay.Unavailable, "node %s and this one have more for each other than they take in: records are refused; look at the log of both", id.Short())
}

// holding is what a node says that it holds.
type holding struct {
	networks map[overlay.NetworkID]table.Digest
	nodes    map[overlay.NodeID]uint64
}

func holdingOf(f frame) holding { return holding{digestsOf(f), f.Held} }

func digestsOf(f frame) map[overlay.NetworkID]table.Digest {
	d := map[overlay.NetworkID]table.Digest{}
	for _, p := range f.Networks {
		d[p.Network] = p.Digest
	}
	return d
}

// round is one part of an exchange: both say what they hold, both get of what they lack as much as
// goes at a time. It answers what they held, and whether there is more.
func (n *Node) round(
	ctx context.Context, id overlay.NodeID, patience time.Duration,
) (held [2]holding, more bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, exchangeTime)
	defer cancel()
	err = n.converse(ctx, id, patience, func(c net.Conn) error {
		ours := n.digestFrame(id)
		ours.More = true
		if err := send(c, ours); err != nil {
			return err
		}
		theirs, err := receive(c) // what we lack
		if err != nil {
			return err
		}
		if theirs.From != id {
			return overlay.Errorf(overlay.Denied, "node %s speaks as %s", id.Short(),
				theirs.From.Short())
		}
		n.liveness.markAnswered(id)
		n.mergeNodes(theirs)
		late := n.records.merge(id, theirs.Networks)
		give := n.missingFrame(theirs)
		give.Kind = kindGive
		if err := send(c, give); err != nil {
			return err
		}
		// the other closes when it has taken it in
		if _, err := receive(c); !errors.Is(err, io.EOF) {
			return overlay.Errorf(overlay.Unavailable,
				"node %s has not confirmed what it was given: %w", id.Short(), err)
		}
		held, more = [2]holding{holdingOf(ours), holdingOf(theirs)}, theirs.More || give.More
		if late { // after an absence; what is missing must not go from the kernel
			return overlay.Errorf(overlay.Unavailable, "what node %s tells is signed by a key that no manager has told this node yet", id.Short())
		}
		return nil
	})
	return held, more, err
}

// probe returns nil when a node takes a stream, which proves that it has its key,
// and answers by it.
func (n *Node) probe(ctx context.Context, id overlay.NodeID) error {
	ctx, cancel := context.WithTimeout(ctx, doubtTime)
	defer cancel()
	return n.converse(ctx, id, doubtTime, func(c net.Conn) error {
		if err := send(c, frame{Kind: kindNodes, From: n.Self}); err != nil {
			return err
		}
		_, err := receive(c)
		return err
	})
}

// digestFrame says what this node holds of the networks that it shares with another.
func (n *Node) digestFrame(with overlay.NodeID) frame {
	f := frame{Kind: kindAsk, From: n.Self, Hello: &n.Hello, Networks: n.records.digests(with)}
	n.directory.digest(&f)
	return f
}

// missingFrame is what the sender of f lacks, by what f says it holds, as far as there is room.
func (n *Node) missingFrame(f frame) frame {
	out := frame{From: n.Self}
	var more bool
	out.Nodes, out.More = n.directory.missing(f)
	out.Networks, more = n.records.missing(f.From, f.Networks)
	out.More = out.More || more
	return out
}

// serveExchanges answers streams until ctx ends.
func (n *Node) serveExchanges(ctx context.Context) {
	var all sync.WaitGroup
	defer all.Wait()
	room := newGate[overlay.NodeID](maxExchanges, maxOfPeer)
	for {
		select {
		case <-ctx.Done():
			return
		case c := <-n.wire.Exchanges():
			v := room.enter(c.peer)
			if v == nil {
				n.refused("exchange", c.peer, overlay.Errorf(overlay.Exhausted,
					"it has %d under way here, or all together %d", maxOfPeer, maxExchanges))
				c.Close()
				continue
			}
			all.Go(func() {
				defer room.leave(c.peer)
				n.serveStream(ctx, c, v.turn)
			})
		}
	}
}

// serveStream serves a stream. Large frames on it are read in turn with those on
// others of that node.
func (n *Node) serveStream(ctx context.Context, c stream, turn chan struct{}) {
	defer c.Close()
	stop := context.AfterFunc(ctx, func() { c.Close() })
	defer stop()
	_ = c.SetDeadline(time.Now().Add(exchangeTime))
	f, err := receiveInTurn(c, turn)
	if err == nil && f.From != c.peer {
		err = overlay.Errorf(overlay.Denied, "node %s speaks as %s", c.peer.Short(), f.From.Short())
	}
	if err == nil && n.isRefused(c.peer) {
		err = overlay.Errorf(overlay.Denied, "node %s was removed from the cluster", c.peer.Short())
	}
	if err == nil {
		// it has come with its key: see at once whether it answers, too
		if n.liveness.suspends(f.From) {
			n.backlog.addReachable(f.From)
		}
		err = n.serveExchange(ctx, c, f, turn)
	}
	if err != nil && !errors.Is(err, context.Canceled) {
		n.refused("frame", c.peer, err)
	}
}

// serveExchange answers the first frame of a stream.
func (n *Node) serveExchange(ctx context.Context, c stream, f frame, turn chan struct{}) error {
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
		case <-time.After(time.Second): // the sender waits no longer
			return nil
		}
	case kindNodes:
		n.mergeNodes(f)
		return send(c, n.ack(f))
	case kindAsk:
	default:
		return overlay.Errorf(overlay.Unread, "a stream that begins with %.20q", f.Kind)
	}
	n.mergeNodes(f)
	n.records.learnParticipants(f.From, f.Networks)
	mine := n.digestFrame(f.From)
	out := n.missingFrame(f)
	out.Kind, out.Hello, out.Held = kindGive, mine.Hello, mine.Held
	out.Removals = mine.Removals
	held := digestsOf(mine)
	for i, p := range out.Networks {
		out.Networks[i].Digest = held[p.Network]
	}
	if err := send(c, out); err != nil {
		return err
	}
	theirs, err := receiveInTurn(c, turn)
	if err != nil {
		return err
	}
	n.mergeNodes(theirs)
	n.records.merge(f.From, theirs.Networks)
	return nil
}
