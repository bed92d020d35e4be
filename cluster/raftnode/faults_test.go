package raftnode

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/cluster/state"
)

// fault is injected into a manager for some time. It is over when do returns.
type fault struct {
	name string
	do   func(m *manager, d time.Duration)
}

var faults = []fault{
	{"killed", func(m *manager, d time.Duration) {
		m.kill()
		time.Sleep(d / 2)
		m.start(false)
	}},
	{"loses its log", (*manager).loseLog},
	{"partitioned", func(m *manager, d time.Duration) { m.partition(d, true, true) }},
	{"cannot send", func(m *manager, d time.Duration) { m.partition(d, true, false) }},
	{"cannot receive", func(m *manager, d time.Duration) { m.partition(d, false, true) }},
	{"disk full", func(m *manager, d time.Duration) { m.disk.fail(d, setFull) }},
	{"disk hangs", func(m *manager, d time.Duration) { m.disk.fail(2*d, setHung) }},
	// A leader in this state does not notice that it has lost its followers.
	{"disk hangs while partitioned", func(m *manager, d time.Duration) {
		var both sync.WaitGroup
		both.Go(func() { m.partition(d, true, true) })
		m.disk.fail(d, setHung)
		both.Wait()
	}},
	{"disk slow", func(m *manager, d time.Duration) { m.disk.fail(d, setSlow) }},
	{"transfers leadership", func(m *manager, _ time.Duration) {
		if n, _ := m.running(); n != nil && n.IsLeader() {
			ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
			defer cancel()
			_ = n.Transfer(ctx)
		}
	}},
	{"changes the election timeout", func(m *manager, d time.Duration) {
		timeout := DefaultTiming.Election + d%(250*time.Millisecond)
		entry, err := state.Encode(state.Level, "", state.UpdateParams{ElectionTimeout: timeout})
		if leader := m.leader(); leader != nil && err == nil {
			ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
			defer cancel()
			_, _ = leader.Propose(ctx, entry)
		}
	}},
	{"takes a snapshot", func(m *manager, _ time.Duration) {
		if n, _ := m.running(); n != nil {
			r := n.raft.Load()
			if r == nil {
				return
			}
			c := r.ReloadableConfig()
			c.TrailingLogs = 8 // so that a lagging follower needs the snapshot
			_ = r.ReloadConfig(c)
			_ = r.Snapshot().Error()
		}
	}},
}

// injectFaults injects faults one after another until the clients are done.
func (w *sim) injectFaults(r *rand.Rand, done <-chan struct{}) {
	for {
		select {
		case <-time.After(time.Duration(r.IntN(2000)) * time.Millisecond):
		case <-done:
			return
		}
		m, f := w.managers[r.IntN(len(w.managers))], faults[r.IntN(len(faults))]
		d := time.Duration(r.IntN(6000)) * time.Millisecond
		if m.busy.TryLock() {
			begun := w.now()
			f.do(m, d)
			w.mu.Lock()
			w.faults = append(w.faults, fmt.Sprintf("%v to %v: manager %s: %s", begun, w.now(), m.id[31:], f.name))
			w.mu.Unlock()
			m.busy.Unlock()
		}
	}
}

// loseLog deletes the manager's log. Only one manager does so at a time, because an entry may exist
// on only two.
func (m *manager) loseLog(time.Duration) {
	if !m.losingLog.TryLock() {
		return
	}
	defer m.losingLog.Unlock()
	m.kill()
	m.disk, m.dir, m.lost = newMemoryDisk(), m.t.TempDir(), true
	m.start(false)
	m.eventually("vote for the manager that lost its log", func() bool { n, _ := m.running(); return n != nil && n.IsVoter() })
}

func (m *manager) partition(d time.Duration, outbound, inbound bool) {
	set := func(cut bool) {
		for _, o := range m.managers {
			if o != m {
				m.lan.set(raft.ServerID(m.id), raft.ServerID(o.id), cut && outbound)
				m.lan.set(raft.ServerID(o.id), raft.ServerID(m.id), cut && inbound)
			}
		}
	}
	set(true)
	time.Sleep(d)
	set(false)
}

// memoryDisk keeps a log in memory. Every write is durable.
type memoryDisk struct {
	log *raft.InmemStore

	mu                sync.Mutex
	full, hangs, slow bool
}

func newMemoryDisk() *memoryDisk { return &memoryDisk{log: raft.NewInmemStore()} }

func setFull(d *memoryDisk, on bool) { d.full = on }
func setHung(d *memoryDisk, on bool) { d.hangs = on }
func setSlow(d *memoryDisk, on bool) { d.slow = on }

// set begins or ends a fault.
func (d *memoryDisk) set(fault func(d *memoryDisk, on bool), on bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	fault(d, on)
}

// fail injects a fault for some time.
func (d *memoryDisk) fail(long time.Duration, fault func(d *memoryDisk, on bool)) {
	d.set(fault, true)
	time.Sleep(long)
	d.set(fault, false)
}

// writable reports whether the disk accepts writes.
func (d *memoryDisk) writable() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return !d.full && !d.hangs
}

func (d *memoryDisk) open() *openLog { return &openLog{InmemStore: d.log, disk: d} }

// openLog is one process's handle on the log.
type openLog struct {
	*raft.InmemStore
	disk   *memoryDisk
	closed atomic.Bool
	failed atomic.Bool // a write has failed, or hung
}

func (l *openLog) close()       { l.closed.Store(true) }
func (l *openLog) Close() error { l.close(); return nil }

// write blocks or fails as the disk's current fault dictates.
func (l *openLog) write() error {
	for slept := false; !l.closed.Load(); time.Sleep(50 * time.Millisecond) {
		l.disk.mu.Lock()
		full, hangs, slow := l.disk.full, l.disk.hangs, l.disk.slow && !slept
		l.disk.mu.Unlock()
		if full {
			l.failed.Store(true)
			return errors.New("no space left on device")
		}
		if !hangs && !slow {
			return nil
		}
		if slow {
			time.Sleep(time.Duration(rand.IntN(300)) * time.Millisecond)
			slept = true
		}
		l.failed.Store(l.failed.Load() || hangs)
	}
	return errors.New("the process has ended")
}

func (l *openLog) StoreLog(e *raft.Log) error { return l.StoreLogs([]*raft.Log{e}) }

func (l *openLog) StoreLogs(e []*raft.Log) error {
	if err := l.write(); err != nil {
		return err
	}
	return l.InmemStore.StoreLogs(e)
}

func (l *openLog) DeleteRange(lo, hi uint64) error {
	if err := l.write(); err != nil {
		return err
	}
	return l.InmemStore.DeleteRange(lo, hi)
}

func (l *openLog) Set(k, v []byte) error {
	if err := l.write(); err != nil {
		return err
	}
	return l.InmemStore.Set(k, v)
}

func (l *openLog) SetUint64(k []byte, v uint64) error {
	if err := l.write(); err != nil {
		return err
	}
	return l.InmemStore.SetUint64(k, v)
}
