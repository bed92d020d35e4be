package raftnode

import (
	"errors"
	"io"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// lan carries messages between managers in virtual time. As with TCP, a message on a cut link waits
// until the link heals or the sender times out.
type lan struct {
	mu    sync.Mutex
	hosts map[raft.ServerID]*wire
	cut   map[[2]raft.ServerID]bool // from, to
	path  atomic.Pointer[path]      // nil for no delay
}

// path is a wide-area path between any two managers.
type path struct {
	roundTrip time.Duration
	loss      float64 // of packets
}

// delay returns the time for one message. TCP doubles its retransmission timeout after each loss.
func (p *path) delay() time.Duration {
	if p == nil {
		return 0
	}
	delay := p.roundTrip / 2
	for timeout := p.roundTrip + 200*time.Millisecond; rand.Float64() < p.loss; timeout *= 2 {
		delay += timeout
	}
	return delay
}

func newLAN() *lan {
	return &lan{hosts: map[raft.ServerID]*wire{}, cut: map[[2]raft.ServerID]bool{}}
}

// set cuts or heals one direction.
func (l *lan) set(from, to raft.ServerID, cut bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cut[[2]raft.ServerID{from, to}] = cut
}

func (l *lan) heal() {
	l.mu.Lock()
	defer l.mu.Unlock()
	clear(l.cut)
}

func (l *lan) connected(from, to raft.ServerID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return !l.cut[[2]raft.ServerID{from, to}]
}

// wire is a running manager's connection to a lan. It implements transport.
type wire struct {
	*lan
	self      raft.ServerID
	in        chan raft.RPC
	heartbeat atomic.Pointer[func(raft.RPC)] // handles heartbeats, even while the disk hangs
	down      chan struct{}
	once      sync.Once
}

func (l *lan) connect(self raft.ServerID) *wire {
	w := &wire{lan: l, self: self, in: make(chan raft.RPC), down: make(chan struct{})}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.hosts[self] = w
	return w
}

var (
	errRefused = errors.New("connection refused")
	errTimeout = errors.New("i/o timeout")
)

// deliver waits until a message has been delivered.
func (w *wire) deliver(from, to raft.ServerID, end time.Time) error {
	time.Sleep(w.path.Load().delay() + time.Duration(rand.Int64N(int64(time.Millisecond))))
	for !w.connected(from, to) {
		if time.Now().After(end) {
			return errTimeout
		}
		time.Sleep(20 * time.Millisecond)
	}
	return nil
}

func (w *wire) call(id raft.ServerID, command any, data io.Reader) (any, error) {
	end := time.Now().Add(rpcTimeout)
	if err := w.deliver(w.self, id, end); err != nil {
		return nil, err
	}
	w.mu.Lock()
	to := w.hosts[id]
	w.mu.Unlock()
	if to == nil {
		return nil, errRefused
	}
	response, timeout := make(chan raft.RPCResponse, 1), time.NewTimer(time.Until(end))
	defer timeout.Stop()
	rpc := raft.RPC{Command: command, Reader: data, RespChan: response}
	a, isAppend := command.(*raft.AppendEntriesRequest)
	if heartbeat := to.heartbeat.Load(); heartbeat != nil && isAppend && a.PrevLogEntry == 0 && len(a.Entries) == 0 && a.LeaderCommitIndex == 0 {
		select {
		case <-to.down:
			return nil, errRefused
		default:
			go (*heartbeat)(rpc) // a failed disk must not end or block the sender's goroutine
		}
	} else {
		select {
		case to.in <- rpc:
		case <-to.down:
			return nil, errRefused
		case <-w.down:
			return nil, errRefused
		case <-timeout.C:
			return nil, errTimeout
		}
	}
	select {
	case r := <-response:
		if err := w.deliver(id, w.self, end); err != nil {
			return nil, err
		}
		return r.Response, r.Error
	case <-to.down:
		return nil, errRefused
	case <-w.down:
		return nil, errRefused
	case <-timeout.C:
		return nil, errTimeout
	}
}

func send[R any](w *wire, to raft.ServerID, command any, data io.Reader, resp *R) error {
	r, err := w.call(to, command, data)
	if err == nil {
		*resp = *r.(*R)
	}
	return err
}

func (w *wire) AppendEntries(id raft.ServerID, _ raft.ServerAddress, r *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	own := *r // the receiver keeps the entries
	own.Entries = nil
	for _, e := range r.Entries {
		entry := *e
		own.Entries = append(own.Entries, &entry)
	}
	return send(w, id, &own, nil, resp)
}

func (w *wire) RequestVote(id raft.ServerID, _ raft.ServerAddress, r *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	return send(w, id, r, nil, resp)
}

func (w *wire) RequestPreVote(id raft.ServerID, _ raft.ServerAddress, r *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return send(w, id, r, nil, resp)
}

func (w *wire) InstallSnapshot(id raft.ServerID, _ raft.ServerAddress, r *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	return send(w, id, r, data, resp)
}

func (w *wire) TimeoutNow(id raft.ServerID, _ raft.ServerAddress, r *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	return send(w, id, r, nil, resp)
}

func (w *wire) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func (w *wire) SetHeartbeatHandler(f func(raft.RPC))                    { w.heartbeat.Store(&f) }
func (w *wire) Consumer() <-chan raft.RPC                               { return w.in }
func (w *wire) LocalAddr() raft.ServerAddress                           { return raft.ServerAddress(w.self) } // voters record whom they voted for by this address
func (w *wire) EncodePeer(_ raft.ServerID, a raft.ServerAddress) []byte { return []byte(a) }
func (w *wire) DecodePeer(b []byte) raft.ServerAddress                  { return raft.ServerAddress(b) }
func (w *wire) CloseStreams()                                           {}

func (w *wire) Close() error {
	w.once.Do(func() { close(w.down) })
	return nil
}
