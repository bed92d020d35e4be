package gossip

import (
	"context"
	"encoding/json"
	"errors"
	"sync"
	"time"

	"github.com/heddle-net/heddle/gossip/chunk"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
)

const (
	maxExchanges        = 128 // exchanges served concurrently
	maxExchangesPerPeer = 16  // of which per peer, including pushes over streams
)

// serveExchanges serves incoming streams until ctx is done.
func (n *Node) serveExchanges(ctx context.Context) {
	var serving sync.WaitGroup
	defer serving.Wait()

	limiter := newConnLimiter[overlay.NodeID](maxExchanges, maxExchangesPerPeer)
	for {
		select {
		case <-ctx.Done():
			return
		case s := <-n.wire.Exchanges():
			peerState := limiter.acquire(s.peer)
			if peerState == nil {
				n.refused("exchange", s.peer, overlay.Errorf(overlay.Exhausted,
					"too many concurrent exchanges; the limits are %d per node and %d in total",
					maxExchangesPerPeer, maxExchanges))
				s.Close()
				continue
			}

			serving.Go(func() {
				defer limiter.release(s.peer)
				n.serveStream(ctx, s, peerState.largeReads)
			})
		}
	}
}

// serveStream serves one stream. largeReads serializes the reading of large frames across the
// peer's streams.
func (n *Node) serveStream(ctx context.Context, s stream, largeReads chan struct{}) {
	defer s.Close()
	stop := context.AfterFunc(ctx, func() { s.Close() })
	defer stop()

	n.trips.Note(s.peer, s.Conn)
	_ = s.SetDeadline(time.Now().Add(exchangeTimeout))
	err := n.serveRequest(ctx, s, largeReads)
	if err != nil && !errors.Is(err, context.Canceled) {
		n.refused("frame", s.peer, err)
	}
}

// serveRequest reads the first frame of a stream, checks its sender, and responds to it.
func (n *Node) serveRequest(ctx context.Context, s stream, largeReads chan struct{}) error {
	f, err := receiveLimited(s, largeReads)
	if err != nil {
		return err
	}
	if f.From != s.peer {
		return errWrongSender(s.peer, f)
	}
	if n.isRemovedAnywhere(s.peer) {
		return overlay.Errorf(overlay.Denied, "node %s was removed from the cluster", s.peer.Short())
	}

	// The suspended node has authenticated, so check right away whether it is reachable.
	if n.liveness.isSuspended(f.From) {
		n.backlog.addReachable(f.From)
	}

	switch f.Kind {
	case kindPush:
		return n.servePush(ctx, s, f)
	case kindNodes:
		n.mergeNodes(f)
		return send(s, n.ackNodes(f))
	case kindAsk:
		return n.serveRound(s, f, largeReads)
	default:
		return overlay.Errorf(overlay.Unread, "unknown frame kind %.20q at the start of a stream", f.Kind)
	}
}

// servePush merges a push, and acknowledges it once the kernel has applied it.
func (n *Node) servePush(ctx context.Context, s stream, f frame) error {
	n.records.merge(f.From, f.Networks)

	applied := make(chan struct{})
	n.whenApplied(sync.OnceFunc(func() { close(applied) }))
	select {
	case <-applied:
		return send(s, n.ack(f))
	case <-ctx.Done():
		return nil
	case <-time.After(pushTimeout): // the sender has stopped waiting
		return nil
	}
}

// serveRound is the responding side of round.
func (n *Node) serveRound(s stream, ask frame, largeReads chan struct{}) error {
	n.mergeNodes(ask)
	n.records.learnParticipants(ask.From, ask.Networks)

	// The response carries both the records that the peer lacks and this node's own digests.
	ours := n.digestFrame(ask.From)
	give := n.missingFrame(ask)
	give.Kind = kindGive
	give.Hello = ours.Hello
	give.NodeNumbers = ours.NodeNumbers
	give.Removals = ours.Removals
	digests := digestsOf(ours)
	for i, p := range give.Networks {
		give.Networks[i].Digest = digests[p.Network]
	}
	if err := send(s, give); err != nil {
		return err
	}

	theirs, err := receiveLimited(s, largeReads)
	if err != nil {
		return err
	}
	n.mergeNodes(theirs)
	n.records.merge(ask.From, theirs.Networks)
	return nil
}

// readInbox processes packets. Their order does not matter, so it may run in several goroutines.
func (n *Node) readInbox(ctx context.Context) {
	for {
		packet, ok := n.inbox.next(ctx)
		if !ok {
			return
		}
		if chunk.Is(packet) {
			n.handleChunk(packet)
			continue
		}

		f, err := decode(packet)
		if err != nil {
			n.refused("frame", f.From, err)
			continue
		}
		n.handlePacket(f)
	}
}

// handlePacket processes a frame received over UDP. Any member could have sent it, whatever its
// From field says.
func (n *Node) handlePacket(f frame) {
	if n.isRemovedAnywhere(f.From) {
		n.count("frames refused: from a removed node")
		return
	}

	if f.Way != pair.ByRoute {
		n.handleProbe(f)
		return
	}

	if f.Kind != kindAck {
		n.pingIfSuspended(f.From)
	}

	switch f.Kind {
	case kindAck:
		if n.pushes.acknowledge(f.From, f.ID) {
			n.liveness.notePacketAck(f.From)
		} else {
			n.count("acknowledgements refused: of nothing that this node has sent to theirs")
		}
		n.pushes.respond(f)
	case kindLack:
		n.pushes.resendChunks(f)
	case kindPush:
		if !fillLeases(f.Networks, n.records.trust()) {
			return
		}
		n.records.merge("", f.Networks)
		n.whenApplied(func() { n.sendAck(f) })
	case kindNodes:
		n.mergeNodes(f)
		if f.Compare != "" {
			n.sendChecksum(f)
		} else if f.ID != 0 {
			n.sendAck(f)
		}
	default:
		n.count("frames refused: unknown kind of packet")
	}
}

// sendAck acknowledges a push that arrived as a packet.
func (n *Node) sendAck(f frame) {
	if b, err := json.Marshal(n.ack(f)); err == nil {
		n.membership.send(f.From, b)
	}
}

func (n *Node) ack(f frame) frame {
	return frame{V: frameVersion, Kind: kindAck, From: n.Self, ID: f.ID}
}
