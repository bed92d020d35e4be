package gossip

import (
	"context"
	cryptorand "crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/heddle-net/heddle/gossip/table"
	"github.com/heddle-net/heddle/internal/histogram"
	"github.com/heddle-net/heddle/overlay"
)

const (
	retryFirst       = 15 * time.Millisecond // first retry interval; doubles up to retryMax
	retryMax         = 250 * time.Millisecond
	pushTimeout      = 2 * time.Second        // after this, delivery is left to an exchange
	downWait         = 100 * time.Millisecond // for a peer that seems to be down, in case it is back
	maxFirstAttempts = 8                      // pushes in their first attempt; the rest are queued
	mergeThreshold   = 16                     // queue length above which pushes are merged and streamed
	maxPushStreams   = 64                     // concurrent push streams
	streamTimeout    = 5 * time.Second
	ackWindow        = 1 << 20 // how many pushes back an acknowledgement is still valid
)

// pushes sends updates to peers immediately and retries until they are acknowledged.
type pushes struct {
	self          overlay.NodeID
	log           *slog.Logger
	life          *lifetime
	nodes         *directory
	records       *records
	liveness      *liveness
	backlog       *backlog
	members       *membership
	secret        [32]byte      // derives the per-peer push IDs; see peerPushID
	streams       chan struct{} // limits concurrent streams
	firstAttempts chan struct{} // limits pushes in their first attempt
	latencies     histogram.Durations

	mu       sync.Mutex
	pending  map[uint64]*push
	requests map[uint64]request
	queue    []*push // pushes not sent yet
	draining bool
	lastID   uint64 // ID of the latest push
}

// push is an update that is waiting for acknowledgements.
type push struct {
	id        uint64
	network   overlay.NetworkID
	claims    []overlay.Claim
	short     []byte  // short form for the first attempt, or nil; see shortPush
	merged    []*push // the pushes that were merged into this one
	unacked   map[overlay.NodeID]bool
	streams   map[overlay.NodeID]bool // peers with a stream in progress or queued
	abandoned bool                    // the caller has stopped waiting
	done      chan struct{}           // closed when unacked is empty
	begun     time.Time
	lastAck   time.Time
	latencies *histogram.Durations // records its latency; nil unless it changes endpoints
}

func newPushes(
	c Config, life *lifetime, nodes *directory, records *records, liveness *liveness,
	backlog *backlog, members *membership,
) *pushes {
	s := &pushes{
		self:          c.Self,
		log:           c.Log,
		life:          life,
		nodes:         nodes,
		records:       records,
		liveness:      liveness,
		backlog:       backlog,
		members:       members,
		streams:       make(chan struct{}, maxPushStreams),
		firstAttempts: make(chan struct{}, maxFirstAttempts),
		pending:       map[uint64]*push{},
		requests:      map[uint64]request{},
		lastID:        rand.Uint64N(1 << 52),
	}
	_, _ = cryptorand.Read(s.secret[:]) // never fails
	return s
}

// publish pushes claims to a network's audience. See Node.Publish for when it returns.
func (s *pushes) publish(
	ctx context.Context, network overlay.NetworkID, claims []overlay.Claim,
) (unacked []overlay.NodeID) {
	s.mu.Lock()
	p := s.add(s.records.audience(network))
	p.network = network
	p.claims = claims
	p.begun = time.Now()
	p.latencies = &s.latencies
	s.queue = append(s.queue, p)
	idle := !s.draining
	s.draining = true
	s.mu.Unlock()

	if idle {
		s.life.begin(s.sendQueued) // runs until the queue is empty
	}
	s.awaitLivePeers(ctx, p)

	s.mu.Lock()
	defer s.mu.Unlock()
	p.abandoned = true
	return slices.Sorted(maps.Keys(p.unacked))
}

// awaitLivePeers waits until a push is acknowledged by all peers but those that seem to be down.
func (s *pushes) awaitLivePeers(ctx context.Context, p *push) {
	seemsLive := func(id overlay.NodeID) bool { return !s.backlog.isUnresponsive(id) }
	for {
		select {
		case <-p.done:
			return
		case <-ctx.Done():
			return
		case <-time.After(downWait + s.members.trips.longest()):
		}
		if !slices.ContainsFunc(s.waiting(p), seemsLive) {
			return
		}
	}
}

// publishNodes pushes node records and removals to all nodes.
func (s *pushes) publishNodes(f frame) { s.publishNodesTo(s.nodes.others(), f) }

// publishNodesTo pushes node records and removals to the given nodes.
func (s *pushes) publishNodesTo(nodes map[overlay.NodeID]bool, f frame) {
	f.V = frameVersion
	f.Kind = kindNodes
	f.From = s.self
	encoded, err := json.Marshal(f)
	if err != nil {
		return
	}

	s.mu.Lock()
	p := s.add(nodes)
	s.mu.Unlock()
	s.life.begin(func() { s.deliverNodes(p, encoded) })
}

// deliverNodes is deliver for node records and removals. If they are too large for one packet, it
// tries fragmented UDP first, which is cheaper than streams.
func (s *pushes) deliverNodes(p *push, encoded []byte) {
	if len(encoded) > maxPushPacket {
		deadline := time.Now().Add(streamTimeout)
		tries := 1
		if s.nodes.IsLarge() {
			tries = 3
		}
		for try := range tries {
			s.sendPackets(p, encoded)
			s.awaitRetry(p, s.backlog.retryAfter(retryMax)<<try, deadline, func() {})
		}

		peersOverloaded := s.backlog.retryAfter(retryMax) > retryMax
		if peersOverloaded {
			s.end(p) // the backlog catches them up a few at a time
			return
		}
	}
	s.deliver(p, encoded, func() {})
}

// add creates a push that the nodes must acknowledge, except those that are suspended. The caller
// must hold mu.
func (s *pushes) add(nodes map[overlay.NodeID]bool) *push {
	s.lastID++
	p := &push{
		id:      s.lastID,
		unacked: map[overlay.NodeID]bool{},
		streams: map[overlay.NodeID]bool{},
		done:    make(chan struct{}),
	}

	for id := range nodes {
		if s.liveness.isSuspended(id) {
			s.backlog.add(id) // it catches up as soon as it responds
		} else {
			p.unacked[id] = true
		}
	}

	if len(p.unacked) > 0 {
		s.pending[p.id] = p
	} else {
		close(p.done)
	}
	return p
}

// sendQueued sends the queued pushes, merging them if the queue grows faster than it drains.
func (s *pushes) sendQueued() {
	releaseSlot := func() { <-s.firstAttempts }
	for {
		select {
		case s.firstAttempts <- struct{}{}:
		case <-s.life.Done():
			return
		}

		s.mu.Lock()
		p := s.dequeue()
		s.draining = p != nil
		s.mu.Unlock()
		if p == nil {
			releaseSlot()
			return
		}

		trust := s.records.trust()
		wireBatch := encodeBatch(table.Batch{Owner: s.self, Claims: p.claims}, trust)
		p.short = shortPush(p.network, wireBatch, trust)
		encoded, err := json.Marshal(pushFrame(p.network, wireBatch))
		if err != nil {
			s.log.Error("failed to encode a push", "network", p.network, "err", err)
		}
		if err != nil || len(encoded) > maxFrame { // exchanges deliver it in parts
			s.end(p)
			releaseSlot()
			continue
		}

		s.life.begin(func() { s.deliver(p, encoded, sync.OnceFunc(releaseSlot)) })
	}
}

func pushFrame(network overlay.NetworkID, b batch) frame {
	return frame{
		V:        frameVersion,
		Kind:     kindPush,
		From:     b.Owner,
		Networks: []part{{Network: network, Batches: []batch{b}}},
	}
}

// dequeue removes the oldest push. If many are queued for its network, it merges them into one. The
// caller must hold mu.
func (s *pushes) dequeue() *push {
	if len(s.queue) == 0 {
		return nil
	}

	oldest := s.queue[0]
	budget := maxRecordBytes
	var mergeable, rest []*push
	for _, p := range s.queue {
		if p.network == oldest.network && budget > 0 {
			mergeable = append(mergeable, p)
			for _, c := range p.claims {
				budget -= wireSize(c.Signed)
			}
		} else {
			rest = append(rest, p)
		}
	}

	if len(mergeable) <= mergeThreshold {
		s.queue = s.queue[1:]
		return oldest
	}

	s.queue = rest
	combined := s.add(s.records.audience(oldest.network))
	combined.network = oldest.network
	combined.merged = mergeable
	for _, p := range mergeable {
		combined.claims = append(combined.claims, p.claims...)
	}
	return combined
}

// deliver retries a push until all peers have acknowledged it, or until pushTimeout has passed and
// the rest are left to an exchange. It calls sent once the first attempt is complete or due for a
// retry.
func (s *pushes) deliver(p *push, encoded []byte, sent func()) {
	// An overloaded peer may collect changes for this much longer before it acknowledges them.
	slack := 2 * s.nodes.batchInterval()
	deadline := time.Now().Add(pushTimeout + slack)
	longest := max(retryMax, slack/4)
	defer s.end(p)
	defer sent()

	for wait := retryFirst; ; wait = min(2*wait, longest) {
		s.skipBehind(p)
		s.send(p, encoded)
		if !s.awaitRetry(p, s.backlog.retryAfter(wait), deadline, sent) {
			return
		}

		// A peer that is only slow must not be sent a stream, least of all in a large cluster.
		if !s.nodes.IsLarge() || time.Until(deadline) < pushTimeout/2 {
			p.short = nil
		}
	}
}

// awaitRetry waits until no acknowledgement has arrived for the given time, and reports whether the
// push should be retried. While they keep arriving, the remaining peers are more likely to be busy
// than to have lost it, and a retry would add to their load. It calls due once the time has passed.
func (s *pushes) awaitRetry(p *push, wait time.Duration, deadline time.Time, due func()) bool {
	for left := wait; left > 0; {
		select {
		case <-p.done:
			return false
		case <-s.life.Done():
			return false
		case <-time.After(min(left, time.Until(deadline))):
		}
		if !time.Now().Before(deadline) {
			return false
		}

		due()
		s.mu.Lock()
		left = wait - time.Since(p.lastAck)
		s.mu.Unlock()
	}
	return true
}

// skipBehind stops pushing to peers that are already in the backlog, once no caller is waiting for
// them. Otherwise, every push from the last seconds of a partition would be resent when it heals,
// and would compete with the exchanges.
func (s *pushes) skipBehind(p *push) {
	s.mu.Lock()
	defer s.mu.Unlock()
	isAwaited := func(q *push) bool { return !q.abandoned }
	hasCaller := isAwaited(p)
	if len(p.merged) > 0 {
		hasCaller = slices.ContainsFunc(p.merged, isAwaited)
	}
	if hasCaller {
		return
	}
	s.backlog.each(p.stopWaiting)
}

// end finishes a push and adds the peers that have not acknowledged it to the backlog.
func (s *pushes) end(p *push) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, q := range append(slices.Clip(p.merged), p) {
		delete(s.pending, q.id)
		if q.latencies != nil && len(q.unacked) > 0 {
			q.latencies.AddUnfinished(time.Since(q.begun))
		}
	}

	for id := range p.unacked {
		s.backlog.add(id)
	}
}

// waiting returns the peers that have not acknowledged a push.
func (s *pushes) waiting(p *push) []overlay.NodeID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Sorted(maps.Keys(p.unacked))
}

func (s *pushes) waitsFor(p *push, id overlay.NodeID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return p.unacked[id]
}

// send makes one attempt to deliver a push to the remaining peers. It uses a packet if the push
// fits, and otherwise at most one stream per peer.
func (s *pushes) send(p *push, encoded []byte) {
	for _, to := range s.waiting(p) {
		if !s.members.packetAddress(to).IsValid() {
			continue
		}

		limit := s.members.maxPacket(to)
		switch {
		case len(encoded) <= limit:
			s.members.send(to, withID(encoded, s.peerPushID(p.id, to)))
		case p.short != nil && len(p.short) <= limit && s.nodes.supportsShortPushes(to):
			s.members.send(to, withID(p.short, s.peerPushID(p.id, to)))
		default:
			s.startStream(to, p, encoded)
		}
	}
}

// startStream runs sendStream in the background, unless it is already running for the peer.
func (s *pushes) startStream(to overlay.NodeID, p *push, encoded []byte) {
	s.mu.Lock()
	inProgress := p.streams[to]
	p.streams[to] = true
	s.mu.Unlock()
	if inProgress {
		return
	}

	s.life.begin(func() {
		s.sendStream(to, p, encoded)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(p.streams, to)
	})
}

// sendPackets sends a push over UDP to the remaining peers whose address is known.
func (s *pushes) sendPackets(p *push, encoded []byte) {
	for _, to := range s.waiting(p) {
		s.members.send(to, withID(encoded, s.peerPushID(p.id, to)))
	}
}

// sendStream sends a push over a stream, which also carries the acknowledgement.
func (s *pushes) sendStream(to overlay.NodeID, p *push, encoded []byte) {
	select {
	case s.streams <- struct{}{}:
		defer func() { <-s.streams }()
	case <-s.life.Done():
		return
	}
	if !s.waitsFor(p, to) {
		return
	}

	ctx, cancel := context.WithTimeout(s.life, streamTimeout)
	defer cancel()
	// Errors are ignored, because deliver retries until the push is acknowledged.
	_ = s.members.withStream(ctx, to, exchangeDialTimeout, func(conn net.Conn) error {
		id := s.peerPushID(p.id, to)
		if !s.waitsFor(p, to) || sendBytes(conn, withID(encoded, id)) != nil {
			return nil
		}
		if ack, err := receive(conn); err == nil && ack.Kind == kindAck && ack.ID == id {
			s.acknowledge(to, id)
		}
		return nil
	})
}

// peerPushID maps a push ID to the ID that one peer sees, and back. An acknowledgement echoes that
// ID, which other members cannot guess, so they cannot acknowledge on the peer's behalf.
func (s *pushes) peerPushID(push uint64, to overlay.NodeID) uint64 {
	sum := sha256.Sum256(append(s.secret[:], to...))
	return push ^ binary.BigEndian.Uint64(sum[:])
}

// withID inserts an ID into an encoded frame that has none.
func withID(encoded []byte, id uint64) []byte {
	out := make([]byte, 0, len(encoded)+32)
	out = append(out, `{"id":`...)
	out = strconv.AppendUint(out, id, 10)
	out = append(out, ',')
	return append(out, encoded[1:]...) // without its opening brace
}

// acknowledge records a peer's acknowledgement, and reports whether the ID is a plausible one for
// that peer.
func (s *pushes) acknowledge(peer overlay.NodeID, ackID uint64) bool {
	id := s.peerPushID(ackID, peer)

	s.mu.Lock()
	plausible := s.lastID-id <= ackWindow
	if p := s.pending[id]; p != nil && plausible {
		if p.unacked[peer] {
			p.lastAck = time.Now()
		}
		p.stopWaiting(peer)
	}
	s.mu.Unlock()

	if plausible {
		s.liveness.noteMissed(peer, false)
		s.backlog.markAnswered(peer)
	}
	return plausible
}

// Acknowledged returns a histogram of the time from Publish until all live peers had the change in
// their kernels. Changes that were left to an exchange count as unfinished.
func (s *pushes) Acknowledged() histogram.Counts { return s.latencies.Counts() }

// giveUp stops waiting for a suspended or removed node, and adds it to the backlog if it had
// pending pushes.
func (s *pushes) giveUp(id overlay.NodeID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.pending {
		if p.unacked[id] {
			s.backlog.add(id)
		}
		p.stopWaiting(id)
	}
}

// stopWaiting removes a peer from the push. The caller must hold pushes.mu.
func (p *push) stopWaiting(id overlay.NodeID) {
	if p.unacked[id] {
		delete(p.unacked, id)
		if len(p.unacked) == 0 {
			if p.latencies != nil {
				p.latencies.Add(time.Since(p.begun))
			}
			close(p.done)
		}
	}

	for _, q := range p.merged {
		q.stopWaiting(id)
	}
}
