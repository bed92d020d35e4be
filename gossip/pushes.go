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
	took          histogram.Durations

	mu       sync.Mutex
	pending  map[uint64]*push
	requests map[uint64]request
	queue    []*push // pushes not sent yet
	draining bool
	last     uint64 // ID of the latest push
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
	done      chan struct{}           // closed when waits is empty
	begun     time.Time
	acked     time.Time            // when the last acknowledgement arrived
	took      *histogram.Durations // records its latency; nil unless it changes endpoints
}

func newPushes(
	c Config, life *lifetime, nodes *directory, records *records, liveness *liveness,
	backlog *backlog, members *membership,
) *pushes {
	p := &pushes{
		self: c.Self, log: c.Log, life: life, nodes: nodes, records: records, liveness: liveness,
		backlog: backlog, members: members,
		streams:       make(chan struct{}, maxPushStreams),
		firstAttempts: make(chan struct{}, maxFirstAttempts),
		pending:       map[uint64]*push{},
		requests:      map[uint64]request{},
		last:          rand.Uint64N(1 << 52),
	}
	_, _ = cryptorand.Read(p.secret[:]) // never fails
	return p
}

// publish pushes claims to a network's audience. See Node.Publish for when it returns.
func (s *pushes) publish(
	ctx context.Context, network overlay.NetworkID, claims []overlay.Claim,
) (unacked []overlay.NodeID) {
	s.mu.Lock()
	p := s.add(s.records.audience(network))
	p.network, p.claims, p.begun, p.took = network, claims, time.Now(), &s.took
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
	seemsLive := func(id overlay.NodeID) bool { return !s.backlog.isSilent(id) }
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
	f.V, f.Kind, f.From = version, kindNodes, s.self
	b, err := json.Marshal(f)
	if err != nil {
		return
	}
	s.mu.Lock()
	p := s.add(nodes)
	s.mu.Unlock()
	s.life.begin(func() {
		if len(b) > maxPushPacket { // try fragmented UDP first; it is cheaper than streams
			deadline, tries := time.Now().Add(streamTimeout), 1
			if s.nodes.IsLarge() {
				tries = 3
			}
			for try := range tries {
				s.sendPackets(p, b)
				s.awaitRetry(p, s.backlog.retryAfter(retryMax)<<try, deadline, func() {})
			}
		}
		if s.backlog.retryAfter(retryMax) > retryMax && len(b) > maxPushPacket {
			s.end(p) // the peers are overloaded, and the backlog catches them up a few at a time
			return
		}
		s.deliver(p, b, func() {})
	})
}

// add creates a push that the nodes must acknowledge, except those that are suspended. The caller
// must hold mu.
func (s *pushes) add(nodes map[overlay.NodeID]bool) *push {
	s.last++
	p := &push{
		id: s.last, unacked: map[overlay.NodeID]bool{}, streams: map[overlay.NodeID]bool{},
		done: make(chan struct{}),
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
	for {
		select {
		case s.firstAttempts <- struct{}{}:
		case <-s.life.Done():
			return
		}
		s.mu.Lock()
		p := s.next()
		s.draining = p != nil
		s.mu.Unlock()
		if p == nil {
			<-s.firstAttempts
			return
		}
		trust := s.records.trust()
		all := encodeBatch(table.Batch{Owner: s.self, Claims: p.claims}, trust)
		p.short = shortPush(p.network, all, trust)
		b, err := json.Marshal(pushFrame(p.network, all))
		if err != nil {
			s.log.Error("failed to encode a push", "network", p.network, "err", err)
		}
		if err != nil || len(b) > maxFrame { // exchanges deliver it in parts
			s.end(p)
			<-s.firstAttempts
			continue
		}
		s.life.begin(func() { s.deliver(p, b, sync.OnceFunc(func() { <-s.firstAttempts })) })
	}
}

func pushFrame(network overlay.NetworkID, b batch) frame {
	return frame{
		V: version, Kind: kindPush, From: b.Owner,
		Networks: []part{{Network: network, Batches: []batch{b}}},
	}
}

// next dequeues the oldest push. If many are queued for its network, it merges them into one. The
// caller must hold mu.
func (s *pushes) next() *push {
	if len(s.queue) == 0 {
		return nil
	}
	oldest, budget := s.queue[0], maxRecordBytes
	var same, others []*push
	for _, p := range s.queue {
		if p.network == oldest.network && budget > 0 {
			same = append(same, p)
			for _, c := range p.claims {
				budget -= size(c.Signed)
			}
		} else {
			others = append(others, p)
		}
	}
	if len(same) <= mergeThreshold {
		s.queue = s.queue[1:]
		return oldest
	}
	s.queue = others
	all := s.add(s.records.audience(oldest.network))
	all.network, all.merged = oldest.network, same
	for _, p := range same {
		all.claims = append(all.claims, p.claims...)
	}
	return all
}

// deliver retries a push until all peers have acknowledged it, or until pushTimeout has passed and
// the rest are left to an exchange. It calls sent once the first attempt is complete or due for a
// retry.
func (s *pushes) deliver(p *push, b []byte, sent func()) {
	// An overloaded peer may collect changes for this much longer before it acknowledges them.
	slack := 2 * s.nodes.batchInterval()
	deadline, longest := time.Now().Add(pushTimeout+slack), max(retryMax, slack/4)
	defer s.end(p)
	defer sent()
	for wait := retryFirst; ; wait = min(2*wait, longest) {
		s.skipBehind(p)
		s.send(p, b)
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
		left = wait - time.Since(p.acked)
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
	waited := func(q *push) bool { return !q.abandoned }
	if len(p.merged) == 0 && waited(p) || slices.ContainsFunc(p.merged, waited) {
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
		if q.took != nil && len(q.unacked) > 0 {
			q.took.AddUnfinished(time.Since(q.begun))
		}
	}
	for id := range p.unacked {
		s.backlog.add(id)
	}
}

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
func (s *pushes) send(p *push, b []byte) {
	for _, to := range s.waiting(p) {
		if !s.members.packetAddress(to).IsValid() {
			continue
		}
		limit := s.members.maxPacket(to)
		if len(b) <= limit {
			s.members.send(to, withID(b, s.peerPushID(p.id, to)))
			continue
		}
		if p.short != nil && len(p.short) <= limit && s.nodes.supportsShortPushes(to) {
			s.members.send(to, withID(p.short, s.peerPushID(p.id, to)))
			continue
		}
		s.mu.Lock()
		inProgress := p.streams[to]
		p.streams[to] = true
		s.mu.Unlock()
		if inProgress {
			continue
		}
		s.life.begin(func() {
			s.sendStream(to, p, b)
			s.mu.Lock()
			defer s.mu.Unlock()
			delete(p.streams, to)
		})
	}
}

// sendPackets sends a push over UDP to the remaining peers whose address is known.
func (s *pushes) sendPackets(p *push, b []byte) {
	for _, to := range s.waiting(p) {
		s.members.send(to, withID(b, s.peerPushID(p.id, to)))
	}
}

// sendStream sends a push over a stream, which also carries the acknowledgement.
func (s *pushes) sendStream(to overlay.NodeID, p *push, b []byte) {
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
	_ = s.members.withStream(ctx, to, exchangeDialTimeout, func(c net.Conn) error { // failures are retried
		id := s.peerPushID(p.id, to)
		if !s.waitsFor(p, to) || sendBytes(c, withID(b, id)) != nil {
			return nil
		}
		if a, err := receive(c); err == nil && a.Kind == kindAck && a.ID == id {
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
func withID(b []byte, id uint64) []byte {
	out := strconv.AppendUint(append(make([]byte, 0, len(b)+32), `{"id":`...), id, 10)
	return append(append(out, ','), b[1:]...)
}

// acknowledge records a peer's acknowledgement, and reports whether the ID is a plausible one for
// that peer.
func (s *pushes) acknowledge(by overlay.NodeID, ackID uint64) bool {
	id := s.peerPushID(ackID, by)
	s.mu.Lock()
	known := s.last-id <= ackWindow
	if p := s.pending[id]; p != nil && known {
		if p.unacked[by] {
			p.acked = time.Now()
		}
		p.stopWaiting(by)
	}
	s.mu.Unlock()
	if known {
		s.liveness.noteMissed(by, false)
		s.backlog.markAnswered(by)
	}
	return known
}

// Acknowledged returns a histogram of the time from Publish until all live peers had the change in
// their kernels. Changes that were left to an exchange count as unfinished.
func (s *pushes) Acknowledged() histogram.Counts { return s.took.Counts() }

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
			if p.took != nil {
				p.took.Add(time.Since(p.begun))
			}
			close(p.done)
		}
	}
	for _, q := range p.merged {
		q.stopWaiting(id)
	}
}
