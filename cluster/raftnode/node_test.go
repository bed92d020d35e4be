package raftnode

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"go.uber.org/goleak"

	"github.com/heddle-net/heddle/cluster/control"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/disk/autolock"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// commandLog is a State that remembers its commands.
type commandLog struct {
	mu   sync.Mutex
	list []string
}

func (j *commandLog) Apply(_ uint64, c []byte) (any, error) {
	if string(c) == "unknown" {
		return nil, errors.New("command of version 9 is unknown here")
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.list = append(j.list, string(c))
	return len(j.list), nil
}

func (j *commandLog) Snapshot() (SnapshotWriter, error) {
	list := j.all()
	return func(w io.Writer) error {
		for _, s := range list {
			if err := binary.Write(w, binary.BigEndian, uint32(len(s))); err != nil {
				return err
			}
			if _, err := io.WriteString(w, s); err != nil {
				return err
			}
		}
		return nil
	}, nil
}

func (j *commandLog) Restore(r io.Reader) error {
	b, err := io.ReadAll(r)
	var list []string
	for in := bytes.NewReader(b); in.Len() > 0 && err == nil; {
		var n uint32
		err = binary.Read(in, binary.BigEndian, &n)
		s := make([]byte, n)
		_, _ = io.ReadFull(in, s)
		list = append(list, string(s))
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.list = list
	return err
}

func (j *commandLog) all() []string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Clone(j.list)
}

// member is a minimal manager: an identity, a control port and a Raft node.
type member struct {
	*Node
	c     *group
	cred  *pki.Credentials
	dir   string
	port  *control.Port
	state *commandLog
	hung  chan struct{} // while open, the disk hangs
	full  atomic.Pointer[error]
	lock  *autolock.Lock
	stop  func() error
	ended chan error
}

type group struct {
	t       testing.TB
	ca      pki.CA
	members []*member
	timing  Timing
}

func newGroup(t testing.TB, size int) *group {
	ca, err := pki.NewCA("c1", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	g := &group{t: t, ca: ca, timing: DefaultTiming}
	for range size {
		g.add()
	}
	t.Cleanup(func() {
		for _, m := range g.members {
			m.shutdown()
		}
	})
	return g
}

func (g *group) credentials(role overlay.Role) *pki.Credentials {
	id, err := pki.NewIdentity()
	if err != nil {
		g.t.Fatal(err)
	}
	p := overlay.Place{Cluster: "c1", Epoch: 1}
	der, err := g.ca.Sign(pki.Subject{Place: p, Node: id.Node, Role: role}, id.Public(), time.Now())
	if err != nil {
		g.t.Fatal(err)
	}
	if id, err = id.Joined(p, der, g.ca.Cert.Raw); err != nil {
		g.t.Fatal(err)
	}
	c, err := pki.NewCredentials(id, func(pki.Subject) bool { return false }, time.Now)
	if err != nil {
		g.t.Fatal(err)
	}
	return c
}

func (g *group) add() *member {
	m := &member{c: g, cred: g.credentials(overlay.Manager), dir: g.t.TempDir()}
	g.members = append(g.members, m)
	var err error
	if m.port, err = control.Listen(netip.MustParseAddrPort("127.0.0.1:0"), m.cred, slog.New(slog.DiscardHandler)); err != nil {
		g.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- m.port.Run(ctx) }()
	g.t.Cleanup(func() { cancel(); <-done })
	return m
}

// slowStore hangs in StoreLogs for as long as the member's disk does.
type slowStore struct {
	store
	m *member
}

func (s slowStore) StoreLogs(l []*raft.Log) error {
	if s.m.hung != nil {
		<-s.m.hung
	}
	if full := s.m.full.Load(); full != nil {
		return *full
	}
	return s.store.StoreLogs(l)
}

func (m *member) open() {
	s, err := openStore(m.dir)
	if err != nil {
		m.c.t.Fatal(err)
	}
	m.Node, err = open(m.config(), slowStore{s, m})
	if err != nil {
		m.c.t.Fatal(err)
	}
}

func (m *member) config() Config {
	m.state = &commandLog{}
	return Config{
		Self: m.cred.Identity().Node, Dir: m.dir, State: m.state, Credentials: m.cred,
		Listen:  func() net.Listener { return m.port.Listener(pki.ALPNRaft) },
		Address: func(overlay.NodeID) (netip.AddrPort, bool) { return netip.AddrPort{}, false },
		Timing:  m.c.timing, Log: logger(), Lock: m.lock,
	}
}

func logger() *slog.Logger {
	if os.Getenv("HEDDLE_TEST_LOG") != "" {
		return slog.New(slog.NewTextHandler(os.Stderr, nil))
	}
	return slog.New(slog.DiscardHandler)
}

func (m *member) run() {
	ctx, cancel := context.WithCancel(context.Background())
	m.ended = make(chan error, 1)
	n, ended := m.Node, m.ended
	go func() { ended <- n.Run(ctx) }()
	m.stop = func() error { cancel(); return <-ended }
}

func (m *member) shutdown() {
	if m.stop != nil {
		if err := m.stop(); err != nil {
			m.c.t.Errorf("Run: %v", err)
		}
		m.stop = nil
	}
}

func (m *member) wait(what string, ok func() bool) {
	m.c.t.Helper()
	for end := time.Now().Add(20 * time.Second); !ok(); time.Sleep(2 * time.Millisecond) {
		if time.Now().After(end) {
			m.c.t.Fatalf("timed out waiting for %s", what)
		}
	}
}

// startAll starts all members as one cluster.
func (g *group) startAll() {
	g.t.Helper()
	for i, m := range g.members {
		m.open()
		if i == 0 {
			if err := m.Bootstrap(m.port.Addr()); err != nil {
				g.t.Fatal(err)
			}
		}
		m.run()
	}
	first := g.members[0]
	first.wait("leader", first.IsLeader)
	for _, m := range g.members[1:] {
		if err := first.AddVoter(g.ctx(), m.Self, m.port.Addr()); err != nil {
			g.t.Fatal(err)
		}
	}
}

func (g *group) ctx() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), 15*time.Second)
	g.t.Cleanup(cancel)
	return ctx
}

func (g *group) leader() *member {
	var l *member
	g.members[0].wait("leader", func() bool {
		i := slices.IndexFunc(g.members, func(m *member) bool { return m.stop != nil && m.IsLeader() })
		if i >= 0 {
			l = g.members[i]
		}
		return i >= 0
	})
	return l
}

// propose tries all members until one accepts the command.
func (g *group) propose(s string) {
	g.members[0].wait("accepted write", func() bool {
		return slices.ContainsFunc(g.members, func(m *member) bool {
			if m.stop == nil {
				return false
			}
			_, err := m.Propose(g.ctx(), []byte(s))
			return err == nil
		})
	})
}

func (g *group) expectCommands(want []string) {
	g.t.Helper()
	for _, m := range g.members {
		if m.stop != nil {
			m.wait("agreement", func() bool { return slices.Equal(m.state.all(), want) })
		}
	}
}

// slowElections is for tests that must not wait for an election timeout. Its timeouts are long enough
// to tell one from a stall of a busy machine.
var slowElections = Timing{
	Heartbeat: 5 * time.Second, Election: 5 * time.Second, Lease: 5 * time.Second,
	Commit: DefaultTiming.Commit, Write: DefaultTiming.Write,
}

func TestThreeManagers(t *testing.T) {
	g := newGroup(t, 3)
	g.timing = slowElections
	begin := time.Now()
	g.startAll()
	t.Logf("three managers after %v", time.Since(begin))
	l := g.leader()
	if r, err := l.Propose(g.ctx(), []byte("a")); err != nil || r != 1 {
		t.Fatalf("Propose = %v, %v; want 1", r, err)
	}
	if err := l.VerifyLeader(g.ctx()); err != nil {
		t.Error(err)
	}
	for _, m := range g.members {
		if m == l {
			continue
		}
		if _, err := m.Propose(g.ctx(), []byte("x")); !errors.Is(err, ErrNotLeader) || overlay.KindOf(err) != overlay.Unavailable {
			t.Errorf("a follower accepted a write: %v", err)
		}
		if err := m.VerifyLeader(g.ctx()); !errors.Is(err, ErrNotLeader) {
			t.Errorf("VerifyLeader on a follower: %v", err)
		}
		m.wait("known leader", func() bool { return m.Leader() == l.Self })
	}
	g.expectCommands([]string{"a"})

	// Stopping transfers leadership, so the next write does not wait for an election.
	l.shutdown()
	begin = time.Now()
	g.propose("b")
	if d := time.Since(begin); d >= g.timing.Heartbeat/2 { // the timeout runs from the last heartbeat
		t.Errorf("the write after a handover waited %v for an election", d)
	}
	l.open()
	l.run()
	g.expectCommands([]string{"a", "b"})

	// Remove a manager.
	l = g.leader()
	out := g.members[(slices.Index(g.members, l)+1)%3]
	if err := l.Remove(g.ctx(), out.Self); err != nil {
		t.Fatal(err)
	}
	if s, err := l.Servers(); err != nil || len(s) != 2 {
		t.Errorf("Servers after a removal = %v, %v; want 2", s, err)
	}
	// Stop the follower first, or it would become the leader and wait for the stopped one to catch up.
	g.members[(slices.Index(g.members, l)+2)%3].shutdown()
}

func TestSnapshot(t *testing.T) {
	g := newGroup(t, 1)
	g.timing = slowElections
	g.startAll()
	m := g.members[0]
	g.propose("a")
	if err := m.raft.Load().Snapshot().Error(); err != nil {
		t.Fatal(err)
	}
	g.propose("b")
	m.shutdown()
	begin := time.Now()
	m.open()
	if used, err := m.HasState(); err != nil || !used {
		t.Errorf("state exists after a restart = %v, %v; want true", used, err)
	}
	m.run()
	m.wait("leader", m.IsLeader)
	if d := time.Since(begin); d >= m.c.timing.Heartbeat {
		t.Errorf("a single manager waited %v for an election timeout", d)
	}
	g.expectCommands([]string{"a", "b"})
}

func TestWorkerCannotOpenRaftStream(t *testing.T) {
	g := newGroup(t, 1)
	g.startAll()
	w := &stream{Listener: g.members[0].port.Listener("unused/1"), cred: g.credentials(overlay.Worker), open: map[*streamConn]bool{}}
	defer w.Close()
	c, err := w.Dial(serverAddress(g.members[0].Self, g.members[0].port.Addr().String()), time.Second)
	if err != nil {
		return
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(2 * time.Second))
	if _, err := c.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a worker's stream is open: %v", err)
	}
	if n := len(g.members[0].stream.Load().open); n != 0 {
		t.Errorf("%d connections were accepted, want 0", n)
	}
}

// A leader whose disk hangs stops with an error, and another manager takes over.
func TestLeaderWithHungDiskStops(t *testing.T) {
	g := newGroup(t, 3)
	g.timing.Write = time.Second
	g.startAll()
	g.propose("a")
	g.expectCommands([]string{"a"})
	l := g.leader()
	l.hung = make(chan struct{})
	begin := time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	if _, err := l.Propose(ctx, []byte("lost")); !errors.Is(err, ErrUnknown) {
		t.Errorf("Propose on a hung disk = %v, want ErrUnknown", err)
	}
	err := <-l.ended
	l.stop = nil
	if err == nil || !strings.Contains(err.Error(), "did not finish within") {
		t.Errorf("Run: %v", err)
	}
	g.propose("b")
	t.Logf("next write %v after the disk hung (deadline %v)", time.Since(begin), g.timing.Write)
	g.expectCommands([]string{"a", "b"})
	close(l.hung)
}

// While a leader's disk hangs, another manager leads. The old leader follows once its disk
// recovers.
func TestFailoverWhileLeaderDiskHangs(t *testing.T) {
	g := newGroup(t, 3)
	g.startAll()
	g.propose("a")
	g.expectCommands([]string{"a"})
	l := g.leader()
	l.hung = make(chan struct{})
	begin := time.Now()
	lost, cancel := context.WithCancel(context.Background())
	var asking sync.WaitGroup
	asking.Go(func() { _, _ = l.Propose(lost, []byte("lost")) })
	others := slices.DeleteFunc(slices.Clone(g.members), func(m *member) bool { return m == l })
	l.wait("write by another leader", func() bool {
		return slices.ContainsFunc(others, func(m *member) bool {
			_, err := m.Propose(g.ctx(), []byte("b"))
			return err == nil
		})
	})
	took := time.Since(begin)
	t.Logf("next write %v after the disk hung", took)
	if took > g.timing.Write/2 {
		t.Error("nobody took over before the old leader gave up")
	}
	cancel()
	asking.Wait()
	close(l.hung)
	g.expectCommands([]string{"a", "b"})
}

// A manager whose disk stalls just after its election becomes ready when the disk recovers.
func TestSlowDiskAfterElection(t *testing.T) {
	g := newGroup(t, 1)
	m := g.members[0]
	m.open()
	if err := m.Bootstrap(m.port.Addr()); err != nil {
		t.Fatal(err)
	}
	m.hung = make(chan struct{})
	m.run()
	m.wait("election", func() bool { return m.Leader() == m.Self })
	time.AfterFunc(enqueueTimeout+500*time.Millisecond, func() { close(m.hung) }) // longer than one barrier waits
	m.wait("leader", m.IsLeader)
}

func TestUnknownCommandStops(t *testing.T) {
	g := newGroup(t, 1)
	g.startAll()
	m := g.members[0]
	if _, err := m.Propose(g.ctx(), []byte("unknown")); overlay.KindOf(err) != overlay.Internal {
		t.Errorf("Propose of an unknown command = %v, want an internal error", err)
	}
	if err := <-m.ended; err == nil || !strings.Contains(err.Error(), "version 9 is unknown") {
		t.Errorf("Run: %v", err)
	}
	m.stop = nil
	if len(m.state.all()) != 0 {
		t.Error("the unknown command was applied")
	}
}
