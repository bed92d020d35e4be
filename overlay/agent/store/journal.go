package store

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"slices"
	"sync"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/disk/autolock"
)

// journalSuffix turns the name of the database file into that of its journal.
const journalSuffix = ".journal"

// journal holds the changes to the cluster state that the database does not have yet, as lines of
// JSON. Without it, a daemon that was killed would start from an older state than the one that it
// had programmed, and remove what the newer one added (decision 67).
//
// The file is never synced, because whatever loses the page cache loses the kernel's state too.
type journal struct {
	path string

	mu      sync.Mutex
	entries []journalEntry
}

// journalEntry is a line of the journal before encryption, with the version that it leads to.
type journalEntry struct {
	line   []byte
	result stateVersion
}

// journalLine is the format of a line.
type journalLine struct {
	Base   stateVersion  `json:"base"`
	Change overlay.Delta `json:"change"`
}

// stateVersion identifies a cluster state.
type stateVersion struct {
	overlay.Place
	Revision uint64 `json:"revision"`
	Digest   string `json:"digest"`
}

func versionOf(state *overlay.ClusterState) stateVersion {
	return stateVersion{Place: state.Place, Revision: state.Revision, Digest: state.Digest}
}

// isAfter reports whether v is a later state of the same cluster.
func (v stateVersion) isAfter(other stateVersion) bool {
	order := cmp.Or(cmp.Compare(v.Epoch, other.Epoch), cmp.Compare(v.Revision, other.Revision))
	return v.Cluster == other.Cluster && order > 0
}

// JournalClusterChange records the change that turned old into next, so that LoadClusterState returns
// next after a crash of the daemon. It does not wait for the disk. It reports no error, because
// SaveClusterState follows, and fails for the same causes.
func (s *Store) JournalClusterChange(old, next *overlay.ClusterState, change overlay.Delta) {
	line, err := json.Marshal(journalLine{Base: versionOf(old), Change: change})
	if err == nil {
		entry := journalEntry{line: line, result: versionOf(next)}
		_ = s.appends.Do(appendTimeout, func() error { return s.journal.append(entry, s.lock.Load()) })
	}
}

func (j *journal) append(entry journalEntry, lock *autolock.Lock) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.entries = append(j.entries, entry)
	return appendEntry(j.path, entry, lock)
}

// appendEntry adds a line to a file, without waiting for the disk.
func appendEntry(path string, entry journalEntry, lock *autolock.Lock) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	_, err = file.Write(encodeEntries(lock, entry))
	return errors.Join(err, file.Close())
}

// replay applies the changes that follow state, up to the first damaged line.
func (j *journal) replay(state *overlay.ClusterState, lock *autolock.Lock) *overlay.ClusterState {
	j.mu.Lock()
	defer j.mu.Unlock()

	content, _ := os.ReadFile(j.path) // the managers send whatever is missing again
	j.entries = nil
	for sealed := range bytes.Lines(content) {
		var line journalLine
		text, err := lock.Unseal(bytes.TrimSpace(sealed))
		if err != nil || json.Unmarshal(text, &line) != nil {
			break
		}
		if line.Base == versionOf(state) {
			state = line.Change.Apply(state)
			j.entries = append(j.entries, journalEntry{line: text, result: versionOf(state)})
		}
	}

	_ = j.write(lock) // so that new lines do not follow a damaged one
	return state
}

// keepAfter drops the changes that a saved state includes.
func (j *journal) keepAfter(saved stateVersion, lock *autolock.Lock) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.entries = slices.DeleteFunc(j.entries, func(e journalEntry) bool { return !e.result.isAfter(saved) })
	return j.write(lock)
}

// reencrypt writes the file again with another key.
func (j *journal) reencrypt(lock *autolock.Lock) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.write(lock)
}

// clear drops all changes.
func (j *journal) clear() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.entries = nil
	return j.write(nil)
}

// write replaces the file with the entries, or removes it if there are none. The caller must hold mu.
func (j *journal) write(lock *autolock.Lock) error {
	if len(j.entries) == 0 {
		if err := os.Remove(j.path); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}

	next := j.path + ".new"
	defer os.Remove(next)
	if err := os.WriteFile(next, encodeEntries(lock, j.entries...), 0o600); err != nil {
		return err
	}
	return os.Rename(next, j.path)
}

// encodeEntries returns lines as they are stored. Like the state, they may contain gossip keys.
func encodeEntries(lock *autolock.Lock, entries ...journalEntry) (lines []byte) {
	for _, e := range entries {
		lines = append(append(lines, lock.Seal(e.line)...), '\n')
	}
	return lines
}
