// Package journal keeps a node's recent events in memory for any number of readers. It also
// provides a log handler with which one call writes both a log entry and an event.
package journal

import (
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
	// DefaultCapacity is how many events a node keeps.
	DefaultCapacity = 4096
	// maxPage is the most events that one read returns.
	maxPage = 500
	// maxText limits each string in an event, in bytes, because some come from other hosts.
	maxText = 500
)

// Journal is a ring buffer of events. It is safe for concurrent use. Writers never wait for
// readers; a slow reader is told how many events it lost.
type Journal struct {
	id    string // distinguishes its positions from those of other journals
	began time.Time

	mu      sync.Mutex
	entries []entry       // event n is at index n % len(entries)
	next    uint64        // number of the next event
	added   chan struct{} // closed and replaced by each new entry
}

type entry struct {
	event.Event
	missed uint64 // if not zero, the entry marks a gap of this many events
}

// New returns a journal with the given capacity.
func New(capacity int) *Journal {
	return &Journal{
		id:      rand.Text()[:8],
		began:   time.Now(),
		entries: make([]entry, capacity),
		added:   make(chan struct{}),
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

	*j.at(j.next) = e
	j.next++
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
	number  uint64    // of the next event
	until   time.Time // earlier events have been read
}

// String returns the form that ParsePosition accepts.
func (p Position) String() string {
	return fmt.Sprintf("%s.%d.%d", p.journal, p.number, p.until.UnixNano())
}

// ParsePosition parses the result of Position.String.
func ParsePosition(s string) (Position, error) {
	if parts := strings.Split(s, "."); len(parts) == 3 {
		number, numberErr := strconv.ParseUint(parts[1], 10, 64)
		nanos, nanosErr := strconv.ParseInt(parts[2], 10, 64)
		if numberErr == nil && nanosErr == nil {
			return Position{journal: parts[0], number: number, until: time.Unix(0, nanos)}, nil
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
	oldest := j.next - min(j.next, uint64(len(j.entries)))
	from := oldest
	switch {
	case after.journal == j.id && after.number <= j.next:
		from = max(oldest, after.number)
		lost = from - after.number
	case after.journal != "":
		for from < j.next && !j.at(from).Time.After(after.until) {
			from++
		}
	}

	next = Position{journal: j.id, number: from, until: after.until}
	for ; next.number < j.next && len(events) < maxPage; next.number++ {
		e := j.at(next.number)
		if e.missed > 0 {
			lost += e.missed
			continue
		}
		events = append(events, e.Event)
		next.until = e.Time
	}

	if next.number == j.next {
		next.until = time.Now()
	}
	return events, next, lost
}

// newest returns the position before the given number of most recent events.
func (j *Journal) newest(last int) Position {
	j.mu.Lock()
	defer j.mu.Unlock()
	return Position{journal: j.id, number: j.next - min(j.next, uint64(last))}
}

func (j *Journal) at(number uint64) *entry { return &j.entries[number%uint64(len(j.entries))] }
