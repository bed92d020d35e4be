//go:build linux

package robustness

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/robustness/model"
)

const (
	probeInterval = 400 * time.Millisecond
	// A promised path may lose packets for this long, as on a busy machine. It may never refuse.
	patience = 15 * time.Second
	// Other probes wait briefly, because a denied packet gets no reply.
	shortPatience = 300 * time.Millisecond
	// settleTimeout covers the slowest recovery, a device's handshake after a reboot.
	settleTimeout = 60 * time.Second
	// A path has changed once this many probes in a row agree.
	probesToSettle = 3
	// A balanced path is used this often in each probe, so that all its backends are likely to be hit.
	connectionsPerBalancedPath = 4
)

// monitor probes all paths continually, and compares the results with the model. Only one
// goroutine may call its methods.
type monitor struct {
	report      func(promise, string, ...any)
	gatewayAddr map[string]netip.Addr

	watchers map[model.Path]*watcher
	sessions map[model.Path][]*session
}

// task is a goroutine that checks something repeatedly, until it is stopped or the check fails.
type task struct {
	stop func() // returns when the goroutine has ended

	mu       sync.Mutex
	streak   int       // successes in a row
	lastGood time.Time // when the latest of them began
	lastErr  error
	ended    bool
}

// start calls check until it is fatal. A check that stop interrupts does not count.
func (t *task) start(check func(context.Context) (fatal bool, err error), onFatal func(error)) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	t.stop = func() {
		cancel()
		running.Wait()
	}

	running.Go(func() {
		tick := time.NewTicker(probeInterval)
		defer tick.Stop()
		for {
			began := time.Now()
			fatal, err := check(ctx)
			if ctx.Err() != nil {
				return
			}
			if fatal {
				onFatal(err)
			}
			t.record(began, fatal, err)
			if fatal {
				return
			}

			select {
			case <-tick.C:
			case <-ctx.Done():
				return
			}
		}
	})
}

func (t *task) record(began time.Time, fatal bool, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.ended = fatal
	if err != nil {
		t.streak, t.lastErr = 0, err
		return
	}
	t.streak++
	t.lastGood = began
}

// pending returns nil if the task has succeeded n times in a row, the last time after since. A
// task that has ended has already reported why.
func (t *task) pending(n int, since time.Time) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended || t.streak >= n && t.lastGood.After(since) {
		return nil
	}
	if t.lastErr == nil {
		return errors.New("no result yet")
	}
	return t.lastErr
}

// watcher opens new connections on one path.
type watcher struct {
	task
	target   target
	enforced model.Expectation // a result that contradicts it is a violation
}

// session keeps one connection open.
type session struct {
	task
	// receiver and way are set by the first check.
	receiver, way string
}

// watch replaces a path's watcher. Its probes count as successes if they agree with goal.
func (m *monitor) watch(t target, enforced, goal model.Expectation) *watcher {
	if old := m.watchers[t.Path]; old != nil {
		old.stop()
	}
	w := &watcher{target: t, enforced: enforced}
	m.watchers[t.Path] = w

	wait := shortPatience
	if enforced.Promise == model.Always {
		wait = patience
	} else if goal.Promise != model.NoPromise {
		wait = 2 * time.Second
	}

	broken := newConnections
	if t.Route == model.Lookup {
		broken = names
	}
	w.start(func(ctx context.Context) (bool, error) {
		for range connectionsFor(t.Path, goal) {
			deliveries, err := t.try(ctx, wait)
			if leak := m.findLeak(deliveries, enforced); leak != nil {
				broken = isolation
				return true, leak
			}
			if leak := m.findLeak(deliveries, goal); leak != nil {
				return false, leak
			}
			if err != nil && goal.Promise != model.NoPromise {
				return enforced.Promise == model.Always, err
			}
		}
		return false, nil
	}, func(err error) { m.report(broken, "%s: %v", t.Path, err) })
	return w
}

func connectionsFor(p model.Path, e model.Expectation) int {
	isBalanced := p.Route == model.VirtualIP || p.Route == model.Published
	if isBalanced && e.Promise == model.Always && len(e.Allowed) > 1 {
		return connectionsPerBalancedPath
	}
	return 1
}

// findLeak returns an error if a message reached someone, or had an address, that e rules out.
func (m *monitor) findLeak(deliveries []delivery, e model.Expectation) error {
	for _, d := range deliveries {
		if !slices.Contains(e.Allowed, d.receiver) {
			return fmt.Errorf("reached %s, but may reach only %v", d.receiver, e.Allowed)
		}
		if want := m.gatewayAddr[e.Source]; e.Source != "" && d.source != want {
			return fmt.Errorf("left with the address %s instead of its egress IP %s", d.source, want)
		}
	}
	return nil
}

// hold opens a connection, and uses it until it is released.
func (m *monitor) hold(t target, e model.Expectation) {
	s := &session{}
	m.sessions[t.Path] = append(m.sessions[t.Path], s)

	var exchange func() error
	s.start(func(ctx context.Context) (bool, error) {
		if exchange != nil {
			err := exchange()
			return err != nil, err
		}

		conn, deliveries, err := t.open(ctx, patience)
		if err != nil {
			return true, fmt.Errorf("failed to open it: %w", err)
		}
		context.AfterFunc(ctx, func() { conn.Close() })
		s.receiver = deliveries[0].receiver
		s.way = e.Intact[s.receiver]
		exchange = func() error { return exchangeStream(conn, t.payload+"\n", 2*patience) }
		return false, nil
	}, func(err error) { m.report(openConnections, "%s, open to %s: %v", t.Path, s.receiver, err) })
}

// relax lowers the expectations to those that hold while an event is in progress.
func (m *monitor) relax(during model.Expectations) {
	for path, w := range m.watchers {
		e, exists := during[path]
		if !exists {
			w.stop()
			delete(m.watchers, path)
		} else if !e.Equal(w.enforced) {
			m.watch(w.target, e, e)
		}
	}

	for path, sessions := range m.sessions {
		m.sessions[path] = slices.DeleteFunc(sessions, func(s *session) bool {
			way, isIntact := during[path].Intact[s.receiver]
			if isIntact && way == s.way {
				return false
			}
			s.stop()
			return true
		})
	}
}

// change is the state of one path after an event.
type change struct {
	target target
	first  model.Expectation // what a path that the event created must meet from the start
	goal   model.Expectation
}

// settle waits until all paths behave as they should after an event, and enforces that from then
// on. It returns once every path and every open connection has been tried since the event.
func (m *monitor) settle(ctx context.Context, changes []change) {
	since := time.Now()
	converging := map[*watcher]model.Expectation{}
	for _, c := range changes {
		enforced := c.first
		w := m.watchers[c.target.Path]
		if w != nil {
			enforced = w.enforced
		}

		hasArrived := enforced.Equal(c.goal) && c.goal.Promise != model.Eventually
		if !hasArrived {
			converging[m.watch(c.target, enforced, c.goal)] = c.goal
		} else if w == nil {
			m.watch(c.target, c.goal, c.goal)
		}
	}

	_ = cluster.Eventually(ctx, settleTimeout, func(context.Context) error {
		for w := range converging {
			if err := w.pending(probesToSettle, since); err != nil {
				return err
			}
		}
		return nil
	})
	for w, goal := range converging {
		if err := w.pending(1, since); err != nil {
			m.report(settings, "%s did not settle in %s: %v", w.target.Path, settleTimeout, err)
		}
		m.watch(w.target, goal, goal)
	}

	m.openSessions()
	m.awaitRound(ctx, since)
}

func (m *monitor) openSessions() {
	for path, w := range m.watchers {
		if path.Port != model.TCP || w.enforced.Promise != model.Always {
			continue
		}
		for len(m.sessions[path]) < connectionsFor(path, w.enforced) {
			m.hold(w.target, w.enforced)
		}
	}
}

// awaitRound waits for a verdict from each strict watcher and each session. All of them give one
// within their patience.
func (m *monitor) awaitRound(ctx context.Context, since time.Time) {
	err := cluster.Eventually(ctx, 2*settleTimeout, func(context.Context) error {
		for path, w := range m.watchers {
			if err := w.pending(1, since); err != nil && w.enforced.Promise != model.Eventually {
				return fmt.Errorf("%s: %w", path, err)
			}
		}
		for path, sessions := range m.sessions {
			for _, s := range sessions {
				if err := s.pending(1, since); err != nil {
					return fmt.Errorf("%s: %w", path, err)
				}
			}
		}
		return nil
	})
	if err != nil {
		m.report(newConnections, "%v", err)
	}
}
