package journal

import (
	"fmt"
	"strconv"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
)

// auditTrail holds the latest audit events, each once. Raft repeats them whenever it replays its log,
// and every manager reports the same ones.
type auditTrail struct {
	ring
	keys     map[string]bool // of the entries
	revision uint64          // the highest of any event so far
}

// add records an event, and reports whether it is new.
func (t *auditTrail) add(e event.Event) bool {
	key := auditKey(e)
	revision, _ := strconv.ParseUint(e.Attributes["revision"], 10, 64) // 0 for a change of tags

	// Raft's log may reach further back than the trail. Both the time and the revision must be old,
	// because a clock can be set back, and a restore can repeat revisions.
	hasOldRevision := revision != 0 && revision <= t.revision
	hasExpired := t.isFull() && hasOldRevision && !e.Time.After(t.entries[0].Time)
	if hasExpired || t.keys[key] {
		return false
	}

	if t.isFull() {
		delete(t.keys, auditKey(t.entries[0].Event))
	}
	t.push(entry{Event: e})
	t.keys[key] = true
	t.revision = max(t.revision, revision)
	return true
}

// auditKey returns a string that is equal for all reports of one change.
func auditKey(e event.Event) string {
	if e.Scope == overlay.ScopeCluster {
		e.Node = ""
	}
	return fmt.Sprintln(e.Time.UnixNano(), e.Scope, e.Node, e.ID, e.Name, e.Attributes)
}

// SaveAuditWith sets a function that Add calls with each new audit event before it returns.
func (j *Journal) SaveAuditWith(save func(event.Event)) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.save = save
}

// RestoreAudit adds saved audit events, without saving them again.
func (j *Journal) RestoreAudit(saved []event.Event) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, e := range saved {
		j.audit.add(e)
	}
	j.wakeReaders()
}

// ForgetAudit drops the audit events, so that those of one cluster do not appear in the next.
func (j *Journal) ForgetAudit() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.audit = auditTrail{ring: ring{capacity: j.audit.capacity, first: j.audit.end()}, keys: map[string]bool{}}
}

func (j *Journal) addAudit(e event.Event) {
	j.mu.Lock()
	isNew, save := j.audit.add(e), j.save
	j.wakeReaders()
	j.mu.Unlock()

	if isNew && save != nil { // without the lock, so that a slow disk delays no other event
		save(e)
	}
}
