package relay

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/hashicorp/yamux"

	"github.com/heddle-net/heddle/overlay"
)

const (
	dialTimeout = 4 * time.Second
	minRedial   = 25 * time.Millisecond
	maxRedial   = time.Second
)

var errNoResponse = errors.New("no response")

// link keeps one channel to one relay connected.
type link struct {
	sessionKey
	id      overlay.NodeID
	node    *Node
	stop    context.CancelFunc
	current atomic.Pointer[session]
	failure atomic.Pointer[error] // why the last attempt or session failed
}

// startLink connects to a relay in the background, until the link is stopped.
func (n *Node) startLink(key sessionKey) *link {
	ctx, cancel := context.WithCancel(context.Background())
	l := &link{sessionKey: key, id: key.peer.id(), node: n, stop: cancel}
	n.tasks.Go(func() { l.run(ctx) })
	return l
}

// run connects whenever there is no healthy session, until ctx is done.
func (l *link) run(ctx context.Context) {
	for delay := minRedial; ; delay = min(2*delay, maxRedial) {
		l.connect(ctx)

		start := time.Now()
		l.current.Load().awaitUnhealthy() // also returns when ctx is done
		if time.Since(start) > maxRedial {
			delay = minRedial
		}

		select {
		case <-time.After(delay/2 + rand.N(delay/2)):
		case <-ctx.Done():
			return
		}
	}
}

// connect replaces the current session, unless that recovers first.
func (l *link) connect(ctx context.Context) {
	dialCtx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := l.node.cfg.Dial(dialCtx, l.id, alpns[l.channel])
	if err != nil {
		l.fail(err)
		return
	}

	old := l.current.Load()
	if old.healthy() {
		conn.Close() // the relay ignores a connection until its first frame
		return
	}

	s := newSession(conn, l.sessionKey, true)
	started := make(chan struct{})
	l.node.tasks.Go(func() {
		stop := context.AfterFunc(ctx, s.close)
		defer stop()
		err := s.run(handlers{
			started: func() { close(started) },
			frame:   func(f frame) { l.node.fromRelay(s, f) },
			stream:  func(c *yamux.Stream) { l.node.acceptStream(s, c) },
		})
		l.fail(err)
	})

	select {
	case <-started:
		l.current.Store(s)
	case <-s.done:
	}
	if old != nil {
		old.close()
	}
}

// fail records why the link is down.
func (l *link) fail(err error) {
	l.failure.Store(&err)
	l.node.cfg.Log.Debug("relay connection failed", "relay", l.id.Short(), "err", err)
}

// status returns the link's round-trip time, or why it does not work.
func (l *link) status() Status {
	s, failure := l.current.Load(), l.failure.Load()
	switch {
	case s.healthy() && s.lastFrame.Load() > 0:
		return Status{Relay: l.id, RTT: s.rtt}
	case !s.isOpen() && failure != nil:
		return Status{Relay: l.id, Err: *failure}
	}
	return Status{Relay: l.id, Err: errNoResponse}
}

// fromRelay handles a frame that a relay has sent to this node.
func (n *Node) fromRelay(s *session, f frame) {
	switch f.kind {
	case kindDatagram:
		n.deliver(f.node.id(), f)
	case kindNoRoute:
		if n.cfg.Member(f.node.id()) { // bounds the map
			s.avoid(f.node)
		}
	}
}
