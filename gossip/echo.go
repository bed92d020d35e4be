package gossip

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const echoInterval = 200 * time.Millisecond // interval between attempts

// ping sends an empty frame to each node. The acknowledgement shows that the node is reachable.
func (s *pushes) ping(ids []overlay.NodeID) {
	s.mu.Lock()
	s.lastID++
	pushID := s.lastID
	s.mu.Unlock()

	s.backlog.congestion.noteSent(pushID)
	for _, id := range ids {
		s.members.send(id, withID(s.emptyFrame(), s.peerPushID(pushID, id)))
	}
}

// emptyFrame returns an encoded frame that has no content but is still acknowledged.
func (s *pushes) emptyFrame() []byte {
	b, _ := json.Marshal(frame{V: frameVersion, Kind: kindNodes, From: s.self}) // cannot fail
	return b
}

// Echo returns nil once the node responds over UDP, or an error if it does not before ctx is done.
func (s *pushes) Echo(ctx context.Context, to overlay.NodeID) error {
	s.mu.Lock()
	s.lastID++
	p := &push{id: s.lastID, unacked: map[overlay.NodeID]bool{to: true}, done: make(chan struct{})}
	s.pending[p.id] = p
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.pending, p.id)
	}()

	retry := time.NewTicker(echoInterval)
	defer retry.Stop()
	for {
		s.sendPackets(p, s.emptyFrame())
		select {
		case <-p.done:
			if s.liveness.isSuspended(to) { // the push was abandoned, not acknowledged
				return fmt.Errorf("node %s is unreachable, and gossip considers it dead", to.Short())
			}
			return nil
		case <-ctx.Done():
			return fmt.Errorf("node %s does not respond over UDP: %w", to.Short(), ctx.Err())
		case <-retry.C:
		}
	}
}
