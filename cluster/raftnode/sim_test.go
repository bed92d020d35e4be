package raftnode

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/e2e/linear"
	"github.com/heddle-net/heddle/overlay"
)

// sim is a cluster of three managers in virtual time, and what its clients see.
type sim struct {
	linear.History
	t        *testing.T
	rand     *rand.Rand
	begun    time.Time
	lan      *lan
	ca       pki.CA
	managers []*manager
	nodes    []overlay.NodeID // that lease addresses
	base     overlay.NetworkID

	losingLog sync.Mutex // held until a manager that lost its log votes again

	mu      sync.Mutex
	faults  []string // in the order in which they ended
	applied map[uint64]string
}

func newSim(t *testing.T, seed uint64) *sim {
	w := &sim{
		t: t, rand: rand.New(rand.NewPCG(seed, 0)), begun: time.Now(), lan: newLAN(), applied: map[uint64]string{},
	}
	var err error
	if w.ca, err = pki.NewCA("c1", time.Now()); err != nil {
		t.Fatal(err)
	}
	for i := range 3 {
		w.managers = append(w.managers, &manager{
			sim: w, id: overlay.NodeID(fmt.Sprintf("%032x", i+1)), dir: t.TempDir(), disk: newMemoryDisk(),
		})
	}
	return w
}

func (w *sim) now() time.Duration { return time.Since(w.begun) }

func (w *sim) eventually(what string, ok func() bool) {
	for end := time.Now().Add(time.Minute); !ok(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			w.t.Fatalf("timed out waiting for %s", what)
		}
	}
}

func (w *sim) stop() {
	for _, m := range w.managers {
		m.kill()
	}
	time.Sleep(time.Minute) // until all requests have timed out
}

// outcome is the result of a command, as in package cluster.
type outcome struct {
	result any
	err    error
}

type machine struct {
	*state.State
	m *manager
}

func (s machine) Apply(index uint64, entry []byte) (any, error) {
	s.m.checkSameCommand(index, entry)
	r, err := s.State.Apply(index, entry)
	if state.Fatal(err) {
		return nil, err
	}
	return outcome{r, err}, nil
}

// checkSameCommand fails the test if two managers apply different commands at the same index.
func (m *manager) checkSameCommand(index uint64, entry []byte) {
	m.sim.mu.Lock()
	defer m.sim.mu.Unlock()
	if was, known := m.applied[index]; known && was != string(entry) {
		m.t.Errorf("%v: manager %s executes %s at index %d, another %s", m.now(), m.id[31:], entry, index, was)
	}
	m.applied[index] = string(entry)
}

func (s machine) Snapshot() (SnapshotWriter, error) { return s.State.Snapshot().Write, nil }

// manager is a host that runs a manager and restarts it when it stops.
type manager struct {
	*sim
	id   overlay.NodeID
	busy sync.Mutex // held during a fault

	mu    sync.Mutex
	disk  *memoryDisk
	dir   string // for snapshots
	lost  bool   // it was a voter and has lost its log
	node  *Node  // nil while not running
	state *state.State

	cancel context.CancelFunc
	ended  chan struct{}
}

// running returns the running node and its state, or nil.
func (m *manager) running() (*Node, *state.State) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.node, m.state
}

func (m *manager) setRunning(n *Node, s *state.State) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.node, m.state = n, s
}

// start runs the manager until kill. Like the daemon, it restarts it after a disk failure.
func (m *manager) start(first bool) {
	ctx, cancel := context.WithCancel(context.Background())
	m.cancel, m.ended = cancel, make(chan struct{})
	go func() {
		defer close(m.ended)
		for ctx.Err() == nil {
			if m.disk.writable() {
				m.run(ctx, first)
				first = false
			}
			select {
			case <-time.After(time.Second):
			case <-ctx.Done():
			}
		}
	}()
}

// kill stops the manager like SIGKILL: it sends and writes nothing more.
func (m *manager) kill() {
	m.cancel()
	<-m.ended
}

func (m *manager) run(ctx context.Context, first bool) {
	s, log := state.New(), m.disk.open()
	defer log.close()
	n, err := open(Config{Self: m.id, Dir: m.dir, State: machine{s, m}, Timing: DefaultTiming, Log: logger()}, log)
	if err == nil {
		err = n.checkStorage()
	}
	if err == nil && first {
		err = n.Bootstrap(netip.MustParseAddrPort("192.0.2.1:1"))
	}
	if err == nil && m.lost && n.HasNoLog() {
		err = m.admit(ctx, n)
	}
	if err != nil {
		if ctx.Err() == nil && !log.failed.Load() {
			m.t.Errorf("%v: manager %s: %v", m.now(), m.id, err)
		}
		return
	}
	wire := m.lan.connect(raft.ServerID(m.id))
	m.setRunning(n, s)
	stopCtx, stop := context.WithCancel(ctx)
	var all sync.WaitGroup
	all.Go(func() { m.announce(stopCtx, n) })
	all.Go(func() { m.followTimeout(stopCtx, n, s) })
	all.Go(func() {
		<-stopCtx.Done()
		log.close()
		wire.Close()
		n.store.fail(errors.New("killed"))
	})
	err = n.run(context.Background(), wire)
	stop()
	m.setRunning(nil, nil)
	if ctx.Err() == nil && !log.failed.Load() {
		m.t.Errorf("%v: manager %s ended: %v", m.now(), m.id, err)
	}
	all.Wait()
}

// leader returns the leader, if this manager can reach it.
func (m *manager) leader() *Node {
	for _, l := range m.managers {
		if n, _ := l.running(); n != nil && n.IsLeader() && m.lan.connected(raft.ServerID(m.id), raft.ServerID(l.id)) && m.lan.connected(raft.ServerID(l.id), raft.ServerID(m.id)) {
			return n
		}
	}
	return nil
}

// admit mirrors voters.Admit and voters.ManagerLostLog in package cluster.
func (m *manager) admit(ctx context.Context, n *Node) error {
	for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
		l := m.leader()
		if l == nil {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		servers, err := l.Servers()
		if err == nil && slices.Contains(servers, Server{m.id, true}) {
			err = l.Demote(ctx, m.id)
		}
		if err == nil {
			err = l.VerifyLeader(ctx)
		}
		_, after, e := l.Configured(ctx)
		cancel()
		if err == nil && e == nil {
			return n.LearnAfter(after)
		}
	}
	return ctx.Err()
}

// announce mirrors voters.announce and voters.ManagerReady in package cluster.
func (m *manager) announce(ctx context.Context, n *Node) {
	for ctx.Err() == nil {
		if l := m.leader(); l != nil && !n.IsVoter() {
			ctx, cancel := context.WithTimeout(ctx, callTimeout)
			servers, err := l.Servers()
			i := slices.IndexFunc(servers, func(s Server) bool { return s.ID == m.id })
			at := netip.MustParseAddrPort("192.0.2.1:1")
			switch {
			case err != nil:
			case i < 0:
				_ = l.AddLearner(ctx, m.id, at) // retried in the next iteration
			case !servers[i].Voter && n.Stats().Last+64 >= l.Stats().Commit:
				_ = l.AddVoter(ctx, m.id, at)
			}
			cancel()
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
		}
	}
}
