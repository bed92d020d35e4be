package gossip

import (
	"bytes"
	"context"
	"net/netip"
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
)

// The path MTU to each peer is measured with padded packets that must not be fragmented, as in RFC
// 8899, so it needs no ICMP. Every build acknowledges them. See
// docs/dev/decisions/0055-path-mtu-discovery.md.

const (
	minPathMTU = 1280
	maxPathMTU = 65535

	// A path is checked when the peer answers a memberlist ping, if the last check is older than both
	// of these. A check of a path without a limit costs one packet.
	recheckInterval = 15 * time.Second
	recheckPerNode  = 3 * time.Second

	mtuProbeInterval = 25 * time.Millisecond
	mtuProbeTimeout  = 5 * time.Second // for testing one size

	// A size is too large once this many packets of minPathMTU, sent in turn with it, have been
	// acknowledged and it has not. Whatever the loss rate, the chance of an error is below 2^-n.
	confirmLower = 24 // before the MTU is lowered
	confirmStep  = 12 // in each step of the search
	confirmSame  = 2  // before it is left as it is

	// sealOverhead is what memberlist adds to a frame, apart from the label: the label's header, the
	// encryption's version, nonce and tag, and the message type.
	sealOverhead = 2 + 1 + 12 + 16 + 1
	maxIDSize    = len(`"id":18446744073709551615,`)
)

// pathMTUs holds the results of path MTU discovery.
type pathMTUs struct {
	label   string
	changed wake.Signal

	mu    sync.Mutex
	paths map[overlay.NodeID]*path
}

// path is the state of discovery for one peer.
type path struct {
	limit   int // the path MTU if it is below ceiling, or else 0
	ceiling int // the smaller of the two interface MTUs at the last check
	checked time.Time
	running bool
}

func newPathMTUs(label string) *pathMTUs {
	return &pathMTUs{label: label, changed: wake.New(), paths: map[overlay.NodeID]*path{}}
}

// begin reports whether a check is due, and returns the current limit. If it is, the caller must
// call end.
func (m *pathMTUs) begin(id overlay.NodeID, ceiling int, interval time.Duration) (limit int, due bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.paths[id]
	if p == nil {
		p = &path{}
		m.paths[id] = p
	}
	if p.running || p.ceiling == ceiling && time.Since(p.checked) < interval {
		return 0, false
	}
	p.running, p.ceiling = true, ceiling
	return p.limit, true
}

// end records the result of a check. 0 means that it was inconclusive and must be repeated.
func (m *pathMTUs) end(id overlay.NodeID, mtu int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.paths[id]
	if p == nil {
		return
	}
	if p.running, p.checked = false, time.Now(); mtu == 0 {
		return
	}
	if mtu == p.ceiling {
		mtu = 0
	}
	if p.limit != mtu {
		p.limit = mtu
		m.changed.Send()
	}
}

// forget drops a node that was removed from the cluster, or whose path cannot be measured.
func (m *pathMTUs) forget(id overlay.NodeID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if p := m.paths[id]; p != nil && p.limit > 0 {
		m.changed.Send()
	}
	delete(m.paths, id)
}

// overhead returns the difference between the sizes of an IP packet and the frame in it.
func (m *pathMTUs) overhead(to netip.Addr) int {
	if to.Is4() {
		return 20 + 8 + sealOverhead + len(m.label)
	}
	return 40 + 8 + sealOverhead + len(m.label)
}

// maxPacket returns the size of the largest frame, excluding its ID, to send to a peer as a packet.
func (m *membership) maxPacket(to overlay.NodeID) int {
	m.mtus.mu.Lock()
	limit := 0
	if p := m.mtus.paths[to]; p != nil {
		limit = p.limit
	}
	m.mtus.mu.Unlock()
	if limit == 0 {
		return maxPushPacket
	}
	return min(maxPushPacket, limit-m.mtus.overhead(m.nodes.gossipAddress(to).Addr())-maxIDSize)
}

// PathMTUs returns the path MTU to each peer for which it is smaller than the MTU of both nodes'
// interfaces. PathMTUsChanged signals when the result changes.
func (n *Node) PathMTUs() map[overlay.NodeID]int {
	n.mtus.mu.Lock()
	defer n.mtus.mu.Unlock()
	limits := map[overlay.NodeID]int{}
	for id, p := range n.mtus.paths {
		if p.limit > 0 {
			limits[id] = p.limit
		}
	}
	return limits
}

// PathMTUsChanged returns the signal for PathMTUs. It supports one receiver.
func (n *Node) PathMTUsChanged() <-chan struct{} { return n.mtus.changed }

// mtuCeiling returns the largest packet that the interfaces of this node and a peer allow. It
// returns 0 if gossip may take another path between them than the workloads' traffic.
func (n *Node) mtuCeiling(id overlay.NodeID) int {
	ceiling := maxPathMTU
	for _, node := range []overlay.NodeID{n.Self, id} {
		r, ok := n.Record(node)
		if !ok || r.Gossip.Addr() != r.DataPath() {
			return 0
		}
		ceiling = min(ceiling, r.InterfaceMTU())
	}
	return ceiling
}

// checkPathMTU starts measuring the path to a peer that has just responded, if that is due.
func (n *Node) checkPathMTU(id overlay.NodeID) {
	ceiling := n.mtuCeiling(id)
	if ceiling <= minPathMTU {
		n.mtus.forget(id)
		return
	}
	interval := max(recheckInterval, time.Duration(len(n.Trust().Nodes))*recheckPerNode)
	limit, due := n.mtus.begin(id, ceiling, interval)
	if !due {
		return
	}
	n.life.begin(func() {
		mtu := searchMTU(limit, ceiling, func(size, confirm int) (fits, known bool) {
			return n.probeSize(id, size, confirm)
		})
		if n.mtuCeiling(id) != ceiling { // an interface changed during the search
			mtu = 0
		}
		n.mtus.end(id, mtu)
	})
}

// searchMTU returns the largest size up to ceiling that fits, or 0 if that cannot be determined.
// limit is the previous result, or 0. test reports whether a size fits, and whether it could tell.
func searchMTU(limit, ceiling int, test func(size, confirm int) (fits, known bool)) int {
	known := true
	fits := func(size, confirm int) (is bool) {
		if known {
			is, known = test(size, confirm)
		}
		return is
	}
	mtu := ceiling
	switch {
	case limit > 0 && limit < ceiling && fits(limit, confirmLower) && !fits(limit+1, confirmSame):
		mtu = limit
	case !fits(ceiling, confirmLower):
		mtu = minPathMTU
		for tooLarge := ceiling; tooLarge-mtu > 1; {
			if size := (mtu + tooLarge) / 2; fits(size, confirmStep) {
				mtu = size
			} else {
				tooLarge = size
			}
		}
		if fits(mtu+1, confirmStep) { // the path changed during the search
			return 0
		}
	}
	if !known {
		return 0
	}
	return mtu
}

// probeSize reports whether an IP packet of the given size reaches a peer. It sends packets of
// minPathMTU in turn with it, which are as likely to be lost for any other reason.
func (n *Node) probeSize(id overlay.NodeID, size, confirm int) (fits, known bool) {
	ctx, cancel := context.WithTimeout(n.life, mtuProbeTimeout)
	defer cancel()
	sendProbe, probeAcks := n.pushes.padded(ctx, id, size)
	sendControl, controlAcks := n.pushes.padded(ctx, id, minPathMTU)
	sendProbe()
	for again := time.After(2*n.trips.to(id) + 4*mtuProbeInterval); confirm > 0; {
		select {
		case <-probeAcks:
			return true, true
		case <-controlAcks:
			confirm--
		case <-again:
			sendProbe()
			sendControl()
			again = time.After(mtuProbeInterval)
		case <-ctx.Done():
			return false, false
		}
	}
	return len(probeAcks) > 0, true
}

// padded returns a function that sends an unfragmented IP packet of the given size to a peer, and
// the channel on which its acknowledgements arrive until ctx is done.
func (s *pushes) padded(ctx context.Context, to overlay.NodeID, size int) (send func(), acks <-chan frame) {
	r := request{to, make(chan frame, 1)}
	s.mu.Lock()
	s.last++
	id := s.last
	s.requests[id] = r
	s.mu.Unlock()
	context.AfterFunc(ctx, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.requests, id)
	})
	at, b := s.nodes.gossipAddress(to), withID(s.emptyFrame(), s.peerPushID(id, to))
	b = append(b, bytes.Repeat([]byte{' '}, max(0, size-s.members.mtus.overhead(at.Addr())-len(b)))...)
	return func() { s.members.sendUnfragmented(at, b) }, r.ack
}
