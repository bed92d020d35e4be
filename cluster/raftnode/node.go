// Package raftnode runs hashicorp/raft over the control port, with a deadline on log writes.
//
// DESIGN.md explains the timeouts and how to measure them.
package raftnode

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/internal/failpoint"
	"github.com/heddle-net/heddle/internal/histogram"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/disk"
	"github.com/heddle-net/heddle/overlay/disk/autolock"
)

// Config configures a Node. All fields except Lock and Timing are required.
type Config struct {
	Self        overlay.NodeID
	Dir         string         // for the log and snapshots; created if missing
	Lock        *autolock.Lock // encrypts them, if not nil
	State       State
	Credentials *pki.Credentials
	// Listen returns the control port's Raft listener. Run closes it.
	Listen func() net.Listener
	// Address returns a manager's current control address. If it has none, the address in the Raft
	// log is used.
	Address func(overlay.NodeID) (netip.AddrPort, bool)
	// Dial opens a TCP connection to a manager, and may find a better address meanwhile. It is optional.
	Dial   func(context.Context, overlay.NodeID, netip.AddrPort) (net.Conn, error)
	Timing Timing // default DefaultTiming; see also SetElectionTimeout
	Log    *slog.Logger
}

// Timing holds Raft's timeouts. See DESIGN.md before changing one.
type Timing struct {
	Heartbeat time.Duration // without leader contact, before starting an election
	Election  time.Duration // before a candidate starts a new election
	Lease     time.Duration // without a quorum, before a leader steps down; at most Heartbeat
	Commit    time.Duration // before an idle leader announces a commit to followers
	Write     time.Duration // for one disk write
}

// DefaultTiming replaces a failed leader within 3 s, unless the first election fails.
var DefaultTiming = Timing{
	Heartbeat: overlay.DefaultElectionTimeout,
	Election:  overlay.DefaultElectionTimeout,
	Lease:     overlay.DefaultElectionTimeout,
	Commit:    20 * time.Millisecond,
	Write:     10 * time.Second,
}

const (
	rpcTimeout        = 5 * time.Second // for one Raft RPC
	enqueueTimeout    = 5 * time.Second // for the library to accept a command
	stopTimeout       = 3 * time.Second // for transferring leadership at shutdown
	snapshotsKept     = 2
	snapshotThreshold = 1024            // log entries
	snapshotInterval  = 5 * time.Second // the threshold is checked every 1 to 2 intervals
	trailingLogs      = 2048            // entries kept behind a snapshot for slow followers
	cachedLogs        = 256
)

// ErrNotLeader means that a command was not applied because this manager is not the leader.
var ErrNotLeader = errors.New("this manager is not the leader")

// ErrUnknown means that a command may or may not have been applied. It is safe to retry a command
// that has a request ID.
var ErrUnknown = errors.New("the change may or may not have been applied")

// Node is one manager's Raft server. It is safe for concurrent use.
type Node struct {
	Config
	Times *Times
	store *guardedStore
	log   *encryptedLog // wrapped by store
	snaps *encryptedSnapshots
	fsm   *fsm
	acks  acks

	raft          atomic.Pointer[instance] // nil before Run
	stream        atomic.Pointer[stream]
	leaderChanged *signal       // broadcast when the leader changes
	readyTerm     atomic.Uint64 // the term in which this leader has applied all earlier entries
	voteAfter     atomic.Uint64 // the entry after which it may become a voter again, or 0; see learner.go

	timeout        atomic.Pointer[timeoutSetting]
	timeoutChanged wake.Signal
}

// Times holds latency histograms.
type Times struct {
	Commits histogram.Durations // from proposing a command to applying it
	Writes  histogram.Durations // log writes
}

// Open opens the log and snapshots in Dir without starting anything. Call either Run or Close. It
// returns ErrLost if the log is unusable.
func Open(c Config) (*Node, error) {
	if c.Timing == (Timing{}) {
		c.Timing = DefaultTiming
	}

	if err := os.MkdirAll(c.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("failed to create Raft directory: %w", err)
	}
	if err := checkLogFile(c.Dir); err != nil {
		return nil, err
	}

	path := filepath.Join(c.Dir, logFile)
	logs, err := openStore(c.Dir)
	if errors.Is(err, disk.ErrCorrupt) {
		return nil, errLogLost(path, err)
	}
	if err != nil {
		return nil, err
	}

	n, err := open(c, logs)
	if err != nil {
		return nil, err
	}
	if err := n.checkStorage(); err != nil {
		return nil, errors.Join(errLogLost(path, err), n.Close())
	}
	return n, nil
}

func open(c Config, logs store) (*Node, error) {
	snaps, err := raft.NewFileSnapshotStoreWithLogger(c.Dir, snapshotsKept, newLogger(c.Log))
	if err != nil {
		logs.Close()
		return nil, fmt.Errorf("failed to open Raft snapshots: %w", err)
	}

	log := &encryptedLog{path: filepath.Join(c.Dir, logFile), file: logs, lock: c.Lock}
	times := &Times{}
	n := &Node{
		Config:         c,
		Times:          times,
		log:            log,
		store:          newGuardedStore(log, c.Timing.Write, openRollbackGuard(c.Dir), &times.Writes),
		snaps:          &encryptedSnapshots{SnapshotStore: snaps, dir: c.Dir, lock: c.Lock},
		leaderChanged:  newSignal(),
		timeoutChanged: wake.New(),
	}
	n.timeout.Store(loadTimeout(c.Dir))
	n.fsm = newFSM(c.State, newSignal())

	if after, err := logs.GetUint64(keyVoteAfter); err == nil {
		n.voteAfter.Store(after)
	}
	return n, nil
}

// Close closes a node on which Run was not called.
func (n *Node) Close() error { return n.store.Close() }

func (n *Node) raftConfig(t Timing) *raft.Config {
	c := raft.DefaultConfig()
	c.LocalID = raft.ServerID(n.Self)
	c.ShutdownOnRemove = false
	c.NoLegacyTelemetry = true
	c.Logger = newLogger(n.Log)

	c.HeartbeatTimeout = t.Heartbeat
	c.ElectionTimeout = t.Election
	c.LeaderLeaseTimeout = t.Lease
	c.CommitTimeout = idleReplication

	c.SnapshotThreshold = snapshotThreshold
	c.SnapshotInterval = snapshotInterval
	c.TrailingLogs = trailingLogs
	if failpoint.Enabled { // snapshot often, so that tests reach those failpoints
		c.SnapshotThreshold = 4
		c.SnapshotInterval = 100 * time.Millisecond
		c.TrailingLogs = 2
	}
	return c
}

// Bootstrap makes this node the only manager of a new cluster. Call it once, between Open and Run.
func (n *Node) Bootstrap(control netip.AddrPort) error {
	onlySelf := raft.Configuration{
		Servers: []raft.Server{
			{ID: raft.ServerID(n.Self), Address: serverAddress(n.Self, control.String())},
		},
	}
	logs := n.store.store // bypass guardedStore: a failed write is an ordinary error here
	if err := raft.BootstrapCluster(n.raftConfig(n.Timing), logs, logs, n.snaps, nil, onlySelf); err != nil {
		return fmt.Errorf("failed to bootstrap Raft: %w", err)
	}
	return nil
}

// HasState reports whether the directory already holds a log.
func (n *Node) HasState() (bool, error) {
	hasState, err := raft.HasExistingState(n.store, n.store, n.snaps)
	if err != nil {
		err = fmt.Errorf("failed to inspect Raft log: %w", err)
	}
	return hasState, err
}

// Run runs Raft until ctx is done, then transfers leadership and stops. It returns an error if the
// disk or the state machine fails, after which the node must not be run again.
func (n *Node) Run(ctx context.Context) error {
	s := &stream{
		Listener: n.Listen(),
		self:     n.Self,
		cred:     n.Credentials,
		dial:     n.Dial,
		open:     map[*streamConn]bool{},
	}
	n.stream.Store(s)

	trans := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		ServerAddressProvider: addresses{n},
		Logger:                newLogger(n.Log),
		Stream:                s,
		MaxPool:               3,
		MaxRPCsInFlight:       1, // with pipelining, replication to a stalled follower never resumes
		Timeout:               rpcTimeout,
	})
	return n.run(ctx, trans)
}

// transport carries messages between managers.
type transport interface {
	raft.Transport
	raft.WithPreVote
	Close() error
	CloseStreams()
}

func (n *Node) run(ctx context.Context, trans transport) error {
	done := make(chan struct{})
	defer close(done)
	trans = filteredTransport{transport: trans, incoming: n.filterVotes(trans.Consumer(), done)}

	for {
		r, err := n.start(trans)
		if err != nil {
			return n.finish(r, trans, err)
		}
		if restart, err := n.waitForStop(ctx, r); !restart {
			return n.finish(r, trans, err)
		}
		n.Log.Info("restarting Raft with a new election timeout", "timeout", n.timing().Election)
	}
}

// finish stops the last instance, and closes the transport and the log. After a failure, it returns
// that without waiting.
func (n *Node) finish(r *instance, trans transport, failure error) error {
	stopped := r.stop()
	trans.Close()
	trans.CloseStreams()
	closed := make(chan struct{})
	go func() { // outlives Run only when the disk hangs
		<-stopped
		n.store.Close()
		close(closed)
	}()

	if failure != nil {
		return failure
	}
	select {
	case <-closed:
		return nil
	case <-time.After(n.Timing.Write):
		return overlay.Errorf(overlay.Internal, "timed out after %v waiting for Raft to stop", n.Timing.Write)
	}
}

// waitForStop waits until the disk or the state machine fails, and returns the error. If ctx is done
// first, it transfers leadership and returns nil. If the election timeout changes, it stops the
// instance and asks for a restart.
func (n *Node) waitForStop(ctx context.Context, r *instance) (restart bool, err error) {
	var stopped <-chan struct{}
	for {
		select {
		case <-n.timeoutChanged:
			if stopped == nil && n.timing() != r.timing {
				stopped = n.retire(r)
			}
		case <-stopped:
			return true, nil
		case <-ctx.Done():
			n.transferLeadership(r)
			return false, nil
		case <-n.store.failed:
			return false, n.diskFailure()
		case <-n.fsm.failed:
			return false, fmt.Errorf("the manager on this node stopped: %w", n.fsm.err)
		}
	}
}

// diskFailure returns the error of Run once the store has failed.
func (n *Node) diskFailure() error {
	return fmt.Errorf("the manager on this node stopped: %w; it restarts when the disk accepts writes again", n.store.err)
}

// retire begins to stop an instance that has outdated timeouts.
func (n *Node) retire(r *instance) (stopped <-chan struct{}) {
	if r.State() == raft.Leader {
		time.Sleep(2 * idleReplication) // the followers learn of the change and restart first
	}
	_, leader := r.LeaderWithID()
	r.followed = leader != "" && leader != raft.ServerID(n.Self)
	return r.stop()
}

// wrapTransport adds commit notices, read acknowledgements and stall detection to a transport, for
// one instance.
func (n *Node) wrapTransport(trans transport, r *instance) stallAwareTransport {
	notifier := &commitNotifier{
		transport: trans,
		delay:     n.Timing.Commit,
		committed: n.committedIn,
		pending:   map[raft.ServerID]*notice{},
	}
	borrowed := borrowedTransport{transport: notifier, heartbeats: &r.heartbeats}
	return stallAwareTransport{
		transport: ackingTransport{transport: borrowed, acks: &n.acks},
		disk:      n.store,
	}
}

// stallAwareTransport suppresses the leader's heartbeats while a log write is stalled, so that the
// followers elect a new leader. hashicorp/raft would otherwise keep sending them.
type stallAwareTransport struct {
	transport
	disk *guardedStore
}

func (t stallAwareTransport) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest,
	reply *raft.AppendEntriesResponse,
) error {
	if t.disk.isStalled() {
		return fmt.Errorf("a Raft log write has been stalled for more than %v; yielding leadership",
			stallThreshold)
	}
	return t.transport.AppendEntries(id, to, req, reply)
}

// isOnlyServer reports whether this node is the only server.
func (n *Node) isOnlyServer(r *instance) bool {
	future := r.GetConfiguration()
	if future.Error() != nil {
		return false
	}
	servers := future.Configuration().Servers
	return len(servers) == 1 && servers[0].ID == raft.ServerID(n.Self)
}

// watchLeadership tracks leadership changes until ctx is done.
func (n *Node) watchLeadership(ctx context.Context, r *instance, leadership <-chan bool) {
	observations := make(chan raft.Observation, 16)
	observer := raft.NewObserver(observations, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	})
	r.RegisterObserver(observer)
	defer r.DeregisterObserver(observer)

	for {
		select {
		case isLeader := <-leadership:
			if isLeader {
				n.awaitBarrier(ctx, r)
			}
		case <-observations:
		case <-ctx.Done():
			return
		}
		n.leaderChanged.broadcast()
	}
}

// awaitBarrier waits until this leader has applied all entries of earlier terms. Leadership is
// announced only once, sometimes before the first entry is on disk, so it retries for as long as
// the node is the leader.
func (n *Node) awaitBarrier(ctx context.Context, r *instance) {
	term := r.CurrentTerm()
	for r.State() == raft.Leader && r.CurrentTerm() == term {
		if n.await(ctx, r, r.Barrier(enqueueTimeout)) == nil {
			n.readyTerm.Store(term)
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(n.Timing.Commit): // Barrier fails immediately during a transfer
		}
	}
}

// transferLeadership transfers leadership before stopping, so that followers need not wait for a
// timeout.
func (n *Node) transferLeadership(r *instance) {
	if r.State() != raft.Leader || n.isOnlyServer(r) {
		return
	}

	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	if err := n.await(ctx, r, r.LeadershipTransfer()); err != nil {
		n.Log.Warn("failed to transfer leadership", "err", err)
	}
}

// addresses implements raft.ServerAddressProvider with Config.Address.
type addresses struct{ n *Node }

func (a addresses) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	if at, ok := a.n.Address(overlay.NodeID(id)); ok {
		return serverAddress(overlay.NodeID(id), at.String()), nil
	}
	return "", errors.New("no known address for this manager")
}
