// Package journal keeps a node's recent events in memory for any number of readers. It also
// provides a log handler with which one call writes both a log entry and an event.
package journal

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
)

const (
	// DefaultCapacity is how many audit events a node keeps, and how many others.
	DefaultCapacity = 4096
	// maxPage is the most events that one read returns.
	maxPage = 500
	// maxText limits each string in an event, in bytes, because some come from other hosts.
	maxText = 500
)

// Journal holds the latest events. Audit events have their own buffer, so that others do not displace
// them. It is safe for concurrent use. Writers never wait for readers; a slow reader is told how many
// events it lost.
type Journal struct {
	id    string // distinguishes its positions from those of other journals
	began time.Time

	mu     sync.Mutex
	audit  auditTrail
	others ring
	save   func(event.Event) // see SaveAuditWith
	added  chan struct{}     // closed and replaced by each new entry
}

// New returns a journal with the given capacity.
func New(capacity int) *Journal {
	return &Journal{
		id:     rand.Text()[:8],
		began:  time.Now(),
		others: ring{capacity: capacity},
		audit:  auditTrail{ring: ring{capacity: capacity}, keys: map[string]bool{}},
		added:  make(chan struct{}),
	}
}

// Add records an event, truncating long strings.
func (j *Journal) Add(e event.Event) {
	e.ID, e.Name = truncate(e.ID), truncate(e.Name)
	if len(e.Attributes) > 0 {
		truncated := make(map[string]string, len(e.Attributes))
		for k, v := range e.Attributes {
			truncated[k] = truncate(v)
		}
		e.Attributes = truncated
	}

	if e.Kind == event.Audit {
		j.addAudit(e)
		return
	}
	j.add(entry{Event: e})
}

// addGap records that n events were lost at this point.
func (j *Journal) addGap(n uint64) {
	if n > 0 {
		j.add(entry{missed: n})
	}
}

func (j *Journal) add(e entry) {
	j.mu.Lock()
	defer j.mu.Unlock()

	j.others.push(e)
	j.wakeReaders()
}

// wakeReaders ends the wait of Read. The caller holds j.mu.
func (j *Journal) wakeReaders() {
	close(j.added)
	j.added = make(chan struct{})
}

func truncate(s string) string {
	if len(s) <= maxText {
		return s
	}
	return strings.ToValidUTF8(s[:maxText-len("…")], "") + "…"
}

// Position is a cursor between two events. The zero value is before the oldest event that is kept.
type Position struct {
	journal string
	audit   uint64    // number of the next audit event
	other   uint64    // number of the next event of another kind
	until   time.Time // earlier events have been read
}

// String returns the form that ParsePosition accepts. Older versions take the audit event's number
// for a part of the journal's ID.
func (p Position) String() string {
	return fmt.Sprintf("%s-%d.%d.%d", p.journal, p.audit, p.other, p.until.UnixNano())
}

// ParsePosition parses the result of Position.String.
func ParsePosition(s string) (Position, error) {
	if parts := strings.Split(s, "."); len(parts) == 3 {
		id, auditText, _ := strings.Cut(parts[0], "-")
		audit, auditErr := strconv.ParseUint(cmp.Or(auditText, "0"), 10, 64)
		other, otherErr := strconv.ParseUint(parts[1], 10, 64)
		nanos, nanosErr := strconv.ParseInt(parts[2], 10, 64)
		if auditErr == nil && otherErr == nil && nanosErr == nil {
			return Position{journal: id, audit: audit, other: other, until: time.Unix(0, nanos)}, nil
		}
	}
	return Position{}, overlay.Errorf(overlay.Invalid,
		"invalid event position %q; use Next from the previous response", s)
}

// Read returns a batch of the events after a position, oldest first, and the next position. If
// there are none, it blocks until there are or ctx is done. lost is the number of events that were
// overwritten before they could be read. A position from another journal, such as that of the
// daemon before a restart, is interpreted by its time.
func (j *Journal) Read(
	ctx context.Context, after Position,
) (events []event.Event, next Position, lost uint64) {
	for {
		j.mu.Lock()
		events, next, lost = j.read(after)
		added := j.added
		j.mu.Unlock()
		if len(events) > 0 || lost > 0 {
			return events, next, lost
		}

		select {
		case <-added:
		case <-ctx.Done():
			return nil, next, lost
		}
	}
}

// read is like Read, but does not block. The caller holds j.mu.
func (j *Journal) read(after Position) (events []event.Event, next Position, lost uint64) {
	next = Position{journal: j.id, audit: j.audit.first, other: j.others.first, until: after.until}
	switch {
	case after.journal == j.id && after.audit <= j.audit.end() && after.other <= j.others.end():
		next.audit, next.other = max(next.audit, after.audit), max(next.other, after.other)
		lost = (next.audit - after.audit) + (next.other - after.other)
	case after.journal != "":
		next.audit, next.other = j.audit.firstAfter(after.until), j.others.firstAfter(after.until)
	}

	for len(events) < maxPage {
		e := j.advance(&next)
		if e == nil {
			next.until = time.Now()
			break
		}
		if e.missed > 0 {
			lost += e.missed
			continue
		}
		events = append(events, e.Event)
		next.until = e.Time
	}
	return events, next, lost
}

// advance moves p past the next entry and returns it, or nil if there is none. The caller holds j.mu.
func (j *Journal) advance(p *Position) *entry {
	audit, other := j.audit.at(p.audit), j.others.at(p.other)
	if audit != nil && (other == nil || !audit.Time.After(other.Time)) {
		p.audit++
		return audit
	}
	if other != nil {
		p.other++
	}
	return other
}

// newest returns the position before the given number of most recent events.
func (j *Journal) newest(last int) Position {
	j.mu.Lock()
	defer j.mu.Unlock()

	p := Position{journal: j.id, audit: j.audit.first, other: j.others.first}
	for range len(j.audit.entries) + len(j.others.entries) - last {
		j.advance(&p)
	}
	return p
}

// newestWithAudit is like newest, but counts only the other events and skips no audit event.
func (j *Journal) newestWithAudit(last int) Position {
	j.mu.Lock()
	defer j.mu.Unlock()

	skipped := max(0, len(j.others.entries)-last)
	return Position{journal: j.id, audit: j.audit.first, other: j.others.first + uint64(skipped)}
}
