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
	retryFirst = 15 * time.Millisecond // until a push is sent again; doubles to retryMost
	retryMost  = 250 * time.Millisecond
	pushTime   = 2 * time.Second // until an exchange has to do it
	pushTurns  = 8               // pushes that are new and not acknowledged; others wait
	packAbove  = 16              // pushes that wait; a stream is cheaper than more packets
	pushWidth  = 64              // streams of pushes at the same time
	streamTime = 5 * time.Second
	maxLate    = 1 << 20 // pushes after one whose acknowledgement still counts
)

// pushes are what this node tells others at once, until they acknowledge it.
type pushes struct {
	self     overlay.NodeID
	log      *slog.Logger
	life     *lifetime
	nodes    *directory
	records  *records
	liveness *liveness
	backlog  *backlog
	members  *membership
	secret   [32]byte      // by which an acknowledgement is known to be of the node that was told
	streams  chan struct{} // slots of streams
	turns    chan struct{} // of pushes that have just gone out
	took     histogram.Durations

	mu       sync.Mutex
	pending  map[uint64]*push
	queue    []*push // those that have not gone out
	draining bool
	last     uint64 // number
}

// push is one that waits for acknowledgements.
type push struct {
	id      uint64
	network overlay.NetworkID
	claims  []overlay.Claim
	short   []byte  // for the first try, or nil: see shortPush
	packs   []*push // those that it goes out for
	waits   map[overlay.NodeID]bool
	streams map[overlay.NodeID]bool // one of these is on its way, or waits for its turn
	left    bool                    // its caller waits no longer
	done    chan struct{}           // closed when nobody is waited for
	begun   time.Time
	took    *histogram.Durations // counts it; nil for what is no change of endpoints
}

func newPushes(
	c Config, life *lifetime, nodes *directory, records *records, liveness *liveness,
	backlog *backlog, members *membership,
) *pushes {
	p := &pushes{
		self: c.Self, log: c.Log, life: life, nodes: nodes, records: records, liveness: liveness,
		backlog: backlog, members: members,
		streams: make(chan struct{}, pushWidth),
		turns:   make(chan struct{}, pushTurns),
		pending: map[uint64]*push{},
		last:    rand.Uint64N(1 << 52),
	}
	_, _ = cryptorand.Read(p.secret[:]) // never fails
	return p
}

// publish pushes claims of a network to its audience. It returns when every one that lives has
// acknowledged, or at ctx's end with those that have not; they are told again for a while, then
// they learn it from an exchange.
func (s *pushes) publish(
	ctx context.Context, network overlay.NetworkID, claims []overlay.Claim,
) (silent []overlay.NodeID) {
	s.mu.Lock()
	p := s.add(s.records.audience(network))
	p.network, p.claims, p.begun, p.took = network, claims, time.Now(), &s.took
	s.queue = append(s.queue, p)
	idle := !s.draining
	s.draining = true
	s.mu.Unlock()
	if idle {
		s.life.begin(s.sendQueued) // until the queue is empty
	}
	select {
	case <-p.done:
	case <-ctx.Done():
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	p.left = true
	return slices.Sorted(maps.Keys(p.waits))
}

// publishNodes pushes node records and removals to all nodes.
func (s *pushes) publishNodes(f frame) {
	f.V, f.Kind, f.From = version, kindNodes, s.self
	b, err := json.Marshal(f)
	if err != nil {
		return
	}
	s.mu.Lock()
	p := s.add(s.nodes.others())
	s.mu.Unlock()
	s.life.begin(func() {
		if len(b) > maxPush { // in fragments it is cheaper than over streams, where they pass
			s.sendPackets(p, b)
			select {
			case <-p.done:
			case <-time.After(retryMost):
			case <-s.life.Done():
			}
		}
		s.deliver(p, b, func() {})
	})
}

// add makes a push that nodes must acknowledge, but for those that are suspended. The
// caller holds mu.
func (s *pushes) add(nodes map[overlay.NodeID]bool) *push {
	s.last++
	p := &push{
		id: s.last, waits: map[overlay.NodeID]bool{}, streams: map[overlay.NodeID]bool{},
		done: make(chan struct{}),
	}
	for id := range nodes {
		if s.liveness.suspends(id) {
			s.backlog.add(id) // it learns of this as soon as it answers
		} else {
			p.waits[id] = true
		}
	}
	if len(p.waits) > 0 {
		s.pending[p.id] = p
	} else {
		close(p.done)
	}
	return p
}

// sendQueued sends what is to be pushed. When more waits than goes out, it is packed together.
func (s *pushes) sendQueued() {
	for {
		select {
		case s.turns <- struct{}{}:
		case <-s.life.Done():
			return
		}
		s.mu.Lock()
		p := s.next()
		s.draining = p != nil
		s.mu.Unlock()
		if p == nil {
			<-s.turns
			return
		}
		trust := s.records.trust()
		all := encodeBatch(table.Batch{Owner: s.self, Claims: p.claims}, trust)
		p.short = shortPush(p.network, all, trust)
		b, err := json.Marshal(pushFrame(p.network, all))
		if err != nil {
			s.log.Error("encode a push", "network", p.network, "err", err)
		}
		if err != nil || len(b) > maxFrame { // exchanges bring it, in parts
			s.end(p)
			<-s.turns
			continue
		}
		s.life.begin(func() { s.deliver(p, b, sync.OnceFunc(func() { <-s.turns })) })
	}
}

func pushFrame(network overlay.NetworkID, b batch) frame {
	return frame{
		V: version, Kind: kindPush, From: b.Owner,
		Networks: []part{{Network: network, Batches: []batch{b}}},
	}
}

// next is the push that goes out next: the oldest, or all of its network when many wait. The caller
// holds mu.
func (s *pushes) next() *push {
	if len(s.queue) == 0 {
		return nil
	}
	oldest, room := s.queue[0], maxGive
	var same, others []*push
	for _, p := range s.queue {
		if p.network == oldest.network && room > 0 {
			same = append(same, p)
			for _, c := range p.claims {
				room -= size(c.Signed)
			}
		} else {
			others = append(others, p)
		}
	}
	if len(same) <= packAbove {
		s.queue = s.queue[1:]
		return oldest
	}
	s.queue = others
	all := s.add(s.records.audience(oldest.network))
	all.network, all.packs = oldest.network, same
	for _, p := range same {
		all.claims = append(all.claims, p.claims...)
	}
	return all
}

// deliver sends until all have acknowledged, and calls sent when that was done or is due again. Who
// has not acknowledged after a while learns it from an exchange.
func (s *pushes) deliver(p *push, b []byte, sent func()) {
	late := time.NewTimer(pushTime)
	defer late.Stop()
	defer s.end(p)
	defer sent()
	for wait := retryFirst; ; wait = min(2*wait, retryMost) {
		s.skipBehind(p)
		s.send(p, b)
		p.short = nil
		again := time.NewTimer(wait)
		select {
		case <-p.done:
			again.Stop()
			return
		case <-late.C:
			again.Stop()
			return
		case <-s.life.Done():
			again.Stop()
			return
		case <-again.C:
		}
		sent()
	}
}

// skipBehind leaves those who lack something anyway to the exchange that is to bring them up, once
// no caller waits for them. Else all that was said in the last seconds of a cut would come once
// more when it heals, piece by piece, in the exchanges' way.
func (s *pushes) skipBehind(p *push) {
	s.mu.Lock()
	defer s.mu.Unlock()
	waited := func(q *push) bool { return !q.left }
	if len(p.packs) == 0 && waited(p) || slices.ContainsFunc(p.packs, waited) {
		return
	}
	s.backlog.each(p.stopWaiting)
}

// end ends a push. Who has not acknowledged it lacks it.
func (s *pushes) end(p *push) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, q := range append(slices.Clip(p.packs), p) {
		delete(s.pending, q.id)
		if q.took != nil && len(q.waits) > 0 {
			q.took.AddUnfinished(time.Since(q.begun))
		}
	}
	for id := range p.waits {
		s.backlog.add(id)
	}
}

func (s *pushes) waiting(p *push) []overlay.NodeID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Sorted(maps.Keys(p.waits))
}

func (s *pushes) waitsFor(p *push, id overlay.NodeID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return p.waits[id]
}

// send sends one try of a push to who is waited for: as a packet where it fits, else as a stream,
// of which each has one at a time.
func (s *pushes) send(p *push, b []byte) {
	if len(b) <= maxPush {
		s.sendPackets(p, b)
		return
	}
	for _, to := range s.waiting(p) {
		if !s.nodes.gossipAddress(to).IsValid() {
			continue
		}
		if p.short != nil && s.nodes.readsShortPushes(to) {
			s.members.send(to, numbered(p.short, s.number(p.id, to)))
			continue
		}
		s.mu.Lock()
		under := p.streams[to]
		p.streams[to] = true
		s.mu.Unlock()
		if under {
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

// sendPackets sends a push to who is waited for and has said where it is.
func (s *pushes) sendPackets(p *push, b []byte) {
	for _, to := range s.waiting(p) {
		s.members.send(to, numbered(b, s.number(p.id, to)))
	}
}

// sendStream sends a push over a stream, which carries the acknowledgement back.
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
	ctx, cancel := context.WithTimeout(s.life, streamTime)
	defer cancel()
	_ = s.members.converse(ctx, to, dialTime, func(c net.Conn) error { // else there is another try
		id := s.number(p.id, to)
		if !s.waitsFor(p, to) || sendBytes(c, numbered(b, id)) != nil {
			return nil
		}
		if a, err := receive(c); err == nil && a.Kind == kindAck && a.ID == id {
			s.acknowledge(to, id)
		}
		return nil
	})
}

// number is what a push is called towards one node, and the other way round. An acknowledgement
// says it again, and nobody can who was not told: none is believed that a member sends in
// another's name.
func (s *pushes) number(push uint64, to overlay.NodeID) uint64 {
	sum := sha256.Sum256(append(s.secret[:], to...))
	return push ^ binary.BigEndian.Uint64(sum[:])
}

// numbered is an encoded frame that has no number, with one.
func numbered(b []byte, id uint64) []byte {
	out := strconv.AppendUint(append(make([]byte, 0, len(b)+32), `{"id":`...), id, 10)
	return append(append(out, ','), b[1:]...)
}

// acknowledge notes that a node has a push, by what that is called towards it, and says whether
// there can be such a push.
func (s *pushes) acknowledge(by overlay.NodeID, number uint64) bool {
	id := s.number(number, by)
	s.mu.Lock()
	known := s.last-id <= maxLate
	if p := s.pending[id]; p != nil && known {
		p.stopWaiting(by)
	}
	s.mu.Unlock()
	if known {
		s.liveness.noteMissed(by, false)
		s.backlog.markAnswered(by)
	}
	return known
}

// Acknowledged is how long changes of this node's endpoints took from Publish until all others that
// live had them in their kernels. What an exchange had to bring counts as unfinished.
func (s *pushes) Acknowledged() histogram.Counts { return s.took.Counts() }

// giveUp waits no longer for a node that is suspended or out. What it was being told it lacks.
func (s *pushes) giveUp(id overlay.NodeID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.pending {
		if p.waits[id] {
			s.backlog.add(id)
		}
		p.stopWaiting(id)
	}
}

// stopWaiting waits no longer for a node. The caller holds the pushes' mu.
func (p *push) stopWaiting(id overlay.NodeID) {
	if p.waits[id] {
		delete(p.waits, id)
		if len(p.waits) == 0 {
			if p.took != nil {
				p.took.Add(time.Since(p.begun))
			}
			close(p.done)
		}
	}
	for _, q := range p.packs {
		q.stopWaiting(id)
	}
}
