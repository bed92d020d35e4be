package gossip

import (
	"context"
	"errors"
	"io"
	"net"
	"reflect"
	"time"

	"github.com/heddle-net/heddle/gossip/table"
	"github.com/heddle-net/heddle/overlay"
)

const (
	exchangeTimeout     = 10 * time.Second
	exchangeDialTimeout = time.Second
	maxRounds           = 256 // rounds per exchange
)

// exchange synchronizes this node with another, in as many rounds as necessary. dialTimeout limits
// each connection attempt.
func (n *Node) exchange(ctx context.Context, id overlay.NodeID, dialTimeout time.Duration) error {
	var previous inventories
	begun := n.backlog.now()
	for range maxRounds {
		current, more, err := n.round(ctx, id, dialTimeout)
		if err != nil {
			return err
		}

		if !more {
			n.backlog.markCurrent(id, begun)
			for network := range current.theirs.networks { // those that both nodes follow
				n.records.markComplete(network, id)
			}
			return nil
		}

		if reflect.DeepEqual(current, previous) {
			break
		}
		previous = current
	}
	return overlay.Errorf(overlay.Unavailable,
		"exchange with node %s is making no progress because records are being rejected; check the logs on both nodes",
		id.Short())
}

// inventories holds what both nodes reported in one round.
type inventories struct{ ours, theirs inventory }

// inventory summarizes the records that a node reports having.
type inventory struct {
	networks map[overlay.NetworkID]table.Digest
	nodes    map[overlay.NodeID]uint64
}

func inventoryOf(f frame) inventory { return inventory{networks: digestsOf(f), nodes: f.NodeNumbers} }

func digestsOf(f frame) map[overlay.NetworkID]table.Digest {
	digests := map[overlay.NetworkID]table.Digest{}
	for _, p := range f.Networks {
		digests[p.Network] = p.Digest
	}
	return digests
}

// round runs one round of an exchange. Both sides send their digests, and each receives as much of
// what it lacks as fits in one frame. It returns both inventories and reports whether more remains.
func (n *Node) round(
	ctx context.Context, id overlay.NodeID, dialTimeout time.Duration,
) (reported inventories, more bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()

	err = n.withStream(ctx, id, dialTimeout, func(conn net.Conn) error {
		ask := n.digestFrame(id)
		ask.More = true
		theirs, err := sendAndReceive(conn, ask) // the records that this node lacks
		if err != nil {
			return err
		}
		if theirs.From != id {
			return errWrongSender(id, theirs)
		}

		n.liveness.markAnswered(id)
		n.mergeNodes(theirs)
		unknownKey := n.records.merge(id, theirs.Networks)

		n.pushUnsent(theirs.Networks)
		give := n.missingFrame(theirs)
		give.Kind = kindGive
		if err := send(conn, give); err != nil {
			return err
		}
		// The peer closes the stream once it has merged the frame.
		if _, err := receive(conn); !errors.Is(err, io.EOF) {
			return overlay.Errorf(overlay.Unavailable,
				"node %s did not confirm receipt of the records: %w", id.Short(), err)
		}

		reported = inventories{ours: inventoryOf(ask), theirs: inventoryOf(theirs)}
		more = theirs.More || give.More
		if unknownKey { // failing keeps the unverified endpoints in the kernel
			return overlay.Errorf(overlay.Unavailable,
				"node %s sent leases signed with a key that this node has not yet received from a manager",
				id.Short())
		}
		return nil
	})
	return reported, more, err
}

// errWrongSender returns the error for a frame that does not name the stream's authenticated peer.
func errWrongSender(peer overlay.NodeID, f frame) error {
	return overlay.Errorf(overlay.Denied, "node %s sent a frame as node %s", peer.Short(), f.From.Short())
}

// digestFrame returns this node's digests for the networks that it shares with a peer.
func (n *Node) digestFrame(peer overlay.NodeID) frame {
	f := frame{Kind: kindAsk, From: n.Self, Hello: &n.Hello, Networks: n.records.digests(peer)}
	n.directory.addDigest(&f)
	return f
}

// missingFrame returns the records that the sender of f lacks, up to the size limit.
func (n *Node) missingFrame(f frame) frame {
	nodes, moreNodes := n.directory.missing(f)
	networks, moreRecords := n.records.missing(f.From, f.Networks)
	return frame{From: n.Self, Nodes: nodes, Networks: networks, More: moreNodes || moreRecords}
}
