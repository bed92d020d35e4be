package store

import (
	"bytes"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"sync"

	"github.com/heddle-net/heddle/overlay/disk"
	"github.com/heddle-net/heddle/overlay/disk/autolock"
	"github.com/heddle-net/heddle/overlay/event"
	events "github.com/heddle-net/heddle/overlay/event/journal"
)

const (
	// auditSuffix turns the name of the database file into that of its audit log.
	auditSuffix = ".audit"
	// The audit log is cut to keptAuditLines when it exceeds maxAuditLines.
	keptAuditLines = events.DefaultCapacity
	maxAuditLines  = 2 * keptAuditLines
)

// auditLog holds the latest audit events as lines of JSON. Like the journal, it is appended to without
// a sync, because Raft's state machine waits for it. Raft replays what a power failure loses.
type auditLog struct {
	path string

	mu       sync.Mutex
	isLoaded bool
	entries  []journalEntry // the latest keptAuditLines
	lines    int            // in the file
	err      error          // of the last write, which may have left part of a line
}

// LoadAuditEvents returns the saved audit events, oldest first, and skips damaged ones. It must follow
// UseLock and precede SaveAuditEvent. Later calls return nothing.
func (s *Store) LoadAuditEvents() (saved []event.Event, err error) {
	a := &s.audit
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.isLoaded {
		return nil, nil
	}
	a.isLoaded = true

	content, err := os.ReadFile(a.path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	lock := s.lock.Load()
	needsRewrite := false
	for stored := range bytes.Lines(content) {
		sealed, isComplete := bytes.CutSuffix(stored, []byte("\n"))
		line, err := lock.Unseal(sealed)
		var e event.Event
		isValid := err == nil && json.Unmarshal(line, &e) == nil && e.Kind == event.Audit
		if isValid {
			a.add(line)
			saved = append(saved, e)
		}

		isExposed := lock != nil && bytes.Equal(line, sealed) // an older version has turned autolock on
		needsRewrite = needsRewrite || !isComplete || !isValid || isExposed
	}

	if needsRewrite {
		a.rewrite(lock)
	}
	return saved, nil
}

// SaveAuditEvent records an event, so that it survives a crash of the daemon. If the write fails, the
// next one or FlushAuditEvents makes up for it. A hung disk loses the events that overflow its queue.
func (s *Store) SaveAuditEvent(e event.Event) error {
	line, err := json.Marshal(e)
	if err != nil {
		return err
	}
	return s.appends.Do(appendTimeout, func() error { return s.appendAuditLine(line) })
}

func (s *Store) appendAuditLine(line []byte) error {
	a := &s.audit
	a.mu.Lock()
	defer a.mu.Unlock()
	a.add(line)
	if a.err != nil || a.lines > maxAuditLines {
		a.rewrite(s.lock.Load())
	} else {
		a.err = appendEntry(a.path, journalEntry{line: line}, s.lock.Load())
	}
	return a.err
}

// FlushAuditEvents writes the events that could not be saved, if there are any.
func (s *Store) FlushAuditEvents() error {
	a := &s.audit
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.err != nil {
		a.rewrite(s.lock.Load())
	}
	return a.err
}

// reencrypt writes the file again with another key.
func (a *auditLog) reencrypt(lock *autolock.Lock) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.entries) > 0 {
		a.rewrite(lock)
	}
	return a.err
}

// clear drops all events.
func (a *auditLog) clear() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.entries, a.lines, a.err = nil, 0, nil
	return os.RemoveAll(a.path)
}

// add notes a line of the file. The caller must hold mu.
func (a *auditLog) add(line []byte) {
	if len(a.entries) == keptAuditLines {
		a.entries = a.entries[1:]
	}
	a.entries = append(a.entries, journalEntry{line: line})
	a.lines++
}

// rewrite replaces the file with the entries. The caller must hold mu.
func (a *auditLog) rewrite(lock *autolock.Lock) {
	a.err = disk.WriteFile(a.path, bytes.NewReader(encodeEntries(lock, a.entries...)))
	a.lines = len(a.entries)
}
