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
	// of these or than either node's record. A check of a path without a limit costs one packet.
	recheckInterval = 15 * time.Second
	recheckPerNode  = 3 * time.Second

	mtuProbeInterval = 25 * time.Millisecond
	mtuProbeTimeout  = 5 * time.Second // for testing one size

	// A size is too large once this many packets of minPathMTU, sent in turn with it, have been
	// acknowledged and it has not. Whatever the loss rate, the chance of an error is below 2^-n.
	confirmLower = 24 // before the MTU is lowered
	confirmStep  = 12 // in each step of the search
	confirmSame  = 2  // before it is left as it is

	ipv4HeaderSize = 20
	ipv6HeaderSize = 40
	udpHeaderSize  = 8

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
	paths map[overlay.NodeID]*pathMTU
}

// pathMTU is the state of discovery for one peer.
type pathMTU struct {
	limit   int      // the path MTU if it is below the ceiling, or else 0
	ends    pathEnds // at the start of the last check
	checked time.Time
	running bool
}

// pathEnds is what the records of this node and a peer say about the path between them.
type pathEnds struct {
	ceiling int // the smaller of the two interface MTUs
	// records are the numbers of the records. They also reveal a new address, and an interface that
	// has changed and changed back.
	records [2]uint64
}

func newPathMTUs(label string) *pathMTUs {
	return &pathMTUs{label: label, changed: wake.New(), paths: map[overlay.NodeID]*pathMTU{}}
}

// begin reports whether a check is due, and returns the current limit. If it is, the caller must
// call end.
func (m *pathMTUs) begin(id overlay.NodeID, ends pathEnds, interval time.Duration) (limit int, due bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.paths[id]
	if p == nil {
		p = &pathMTU{}
		m.paths[id] = p
	}

	isFresh := p.ends == ends && time.Since(p.checked) < interval
	if p.running || isFresh {
		return 0, false
	}
	p.running = true
	p.ends = ends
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

	p.running = false
	p.checked = time.Now()
	if mtu == 0 {
		return
	}

	if mtu == p.ends.ceiling {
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
		return ipv4HeaderSize + udpHeaderSize + sealOverhead + len(m.label)
	}
	return ipv6HeaderSize + udpHeaderSize + sealOverhead + len(m.label)
}

// limit returns the path MTU to a peer, or 0 if it is unknown or not below the interfaces' MTU.
func (m *pathMTUs) limit(id overlay.NodeID) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	if p := m.paths[id]; p != nil {
		return p.limit
	}
	return 0
}

// maxPacket returns the size of the largest frame, excluding its ID, to send to a peer as a packet.
func (m *membership) maxPacket(to overlay.NodeID) int {
	limit := m.mtus.limit(to)
	if limit == 0 {
		return maxPushPacket
	}
	overhead := m.mtus.overhead(m.nodes.gossipAddress(to).Addr())
	return min(maxPushPacket, limit-overhead-maxIDSize)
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

// pathEnds describes the path to a peer. It returns the zero value if gossip may take another path
// than the workloads' traffic.
func (n *Node) pathEnds(id overlay.NodeID) pathEnds {
	if !n.Paths.Pair(id).IsDirect() {
		return pathEnds{}
	}
	ends := pathEnds{ceiling: maxPathMTU}
	for i, node := range []overlay.NodeID{n.Self, id} {
		r, ok := n.Record(node)
		if !ok || r.Gossip.Addr() != r.DataPath() {
			return pathEnds{}
		}
		ends.ceiling = min(ends.ceiling, r.InterfaceMTU())
		ends.records[i] = r.Number
	}
	return ends
}

// checkPathMTU starts measuring the path to a peer that has just responded, if that is due.
func (n *Node) checkPathMTU(id overlay.NodeID) {
	ends := n.pathEnds(id)
	if ends.ceiling <= minPathMTU {
		n.mtus.forget(id)
		return
	}

	interval := max(recheckInterval, time.Duration(len(n.Trust().Nodes))*recheckPerNode)
	limit, due := n.mtus.begin(id, ends, interval)
	if !due {
		return
	}

	n.life.begin(func() {
		mtu := searchMTU(limit, ends.ceiling, func(size, confirm int) (fits, known bool) {
			return n.probeSize(id, size, confirm)
		})
		if n.pathEnds(id).ceiling != ends.ceiling { // an interface changed during the search
			mtu = 0
		}
		n.mtus.end(id, mtu)
	})
}

// searchMTU returns the largest size up to ceiling that fits, or 0 if that cannot be determined.
// limit is the previous result, or 0. probe reports whether a size fits, and whether it could tell.
func searchMTU(limit, ceiling int, probe func(size, confirm int) (fits, known bool)) int {
	conclusive := true // false once a probe could not tell; later ones are then skipped
	fits := func(size, confirm int) (ok bool) {
		if conclusive {
			ok, conclusive = probe(size, confirm)
		}
		return ok
	}

	mtu := ceiling
	wasLimited := limit > 0 && limit < ceiling
	if wasLimited && fits(limit, confirmLower) && !fits(limit+1, confirmSame) {
		mtu = limit
	} else if !fits(ceiling, confirmLower) {
		mtu = bisectMTU(ceiling, fits)
	}

	if !conclusive {
		return 0
	}
	return mtu
}

// bisectMTU returns the largest size from minPathMTU that fits, given one that does not. It returns
// 0 if the path changes during the search.
func bisectMTU(tooLarge int, fits func(size, confirm int) bool) int {
	mtu := minPathMTU
	for tooLarge-mtu > 1 {
		size := (mtu + tooLarge) / 2
		if fits(size, confirmStep) {
			mtu = size
		} else {
			tooLarge = size
		}
	}

	if fits(mtu+1, confirmStep) {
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
	resend := time.After(2*n.trips.To(id) + 4*mtuProbeInterval)
	for confirm > 0 {
		select {
		case <-probeAcks:
			return true, true
		case <-controlAcks:
			confirm--
		case <-resend:
			sendProbe()
			sendControl()
			resend = time.After(mtuProbeInterval)
		case <-ctx.Done():
			return false, false
		}
	}
	return len(probeAcks) > 0, true
}

// padded returns a function that sends an unfragmented IP packet of the given size to a peer, and
// the channel on which its acknowledgements arrive until ctx is done.
func (s *pushes) padded(
	ctx context.Context, to overlay.NodeID, size int,
) (send func(), acks <-chan frame) {
	req := request{to: to, ack: make(chan frame, 1)}
	id := s.addRequest(req)
	context.AfterFunc(ctx, func() { s.dropRequest(id) })

	at := s.nodes.gossipAddress(to)
	packet := withID(s.emptyFrame(), s.peerPushID(id, to))
	padding := max(0, size-s.members.mtus.overhead(at.Addr())-len(packet))
	packet = append(packet, bytes.Repeat([]byte{' '}, padding)...)
	return func() { s.members.sendUnfragmented(at, packet) }, req.ack
}
