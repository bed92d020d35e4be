// Package journal keeps the last events of a node in memory, for any number of readers who may be
// slow, and has the handler of the log by which one sentence is a line there and an event here.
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
	// Kept is how many events a node keeps.
	Kept = 4096
	// most is how many a reader gets at a time.
	most = 500
	// maxText bounds a text of an event, in bytes: some come from other hosts.
	maxText = 500
)

// Journal has the last events. It is safe for concurrent use, and nobody who writes waits for
// somebody who reads: who is slow finds that events are gone, and how many.
type Journal struct {
	id    string // tells its numbers from those of another
	began time.Time

	mu   sync.Mutex
	kept []entry // event N is at N modulo their number
	next uint64  // number of the next event
	more chan struct{}
}

type entry struct {
	event.Event
	missed uint64 // instead of an event: so many are missing here
}

// New makes a journal that keeps so many events.
func New(kept int) *Journal {
	return &Journal{
		id: rand.Text()[:8], began: time.Now(), kept: make([]entry, kept),
		more: make(chan struct{}),
	}
}

// Add writes an event down. What is longer than it should be is cut.
func (j *Journal) Add(e event.Event) {
	e.ID, e.Name = cut(e.ID), cut(e.Name)
	if len(e.Attributes) > 0 {
		short := make(map[string]string, len(e.Attributes))
		for k, v := range e.Attributes {
			short[k] = cut(v)
		}
		e.Attributes = short
	}
	j.add(entry{Event: e})
}

// miss notes that events are missing here.
func (j *Journal) miss(n uint64) {
	if n > 0 {
		j.add(entry{missed: n})
	}
}

func (j *Journal) add(e entry) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.kept[j.next%uint64(len(j.kept))] = e
	j.next++
	close(j.more)
	j.more = make(chan struct{})
}

func cut(s string) string {
	if len(s) <= maxText {
		return s
	}
	return strings.ToValidUTF8(s[:maxText-len("…")], "") + "…"
}

// Position is between two events of a journal. The zero value is before the oldest that is kept.
type Position struct {
	journal string
	number  uint64    // of the event after it
	until   time.Time // what happened before was read
}

// String is what ParsePosition reads.
func (p Position) String() string {
	return fmt.Sprintf("%s.%d.%d", p.journal, p.number, p.until.UnixNano())
}

// ParsePosition reads what a position's String gave.
func ParsePosition(s string) (p Position, err error) {
	parts := strings.Split(s, ".")
	if len(parts) == 3 {
		var at int64
		if p.number, err = strconv.ParseUint(parts[1], 10, 64); err == nil {
			at, err = strconv.ParseInt(parts[2], 10, 64)
		}
		p.journal, p.until = parts[0], time.Unix(0, at)
	}
	if len(parts) != 3 || err != nil {
		return Position{}, overlay.Errorf(overlay.Invalid,
			"%q is no position among events; use Next of the answer before", s)
	}
	return p, nil
}

// Read is some of what came after a position, the oldest first, and the position after that. Where
// there is nothing yet it waits until there is, or ctx ends. lost is how many came between and are
// not kept any more. A position of another journal, as of the daemon before a restart, counts by
// its time.
func (j *Journal) Read(
	ctx context.Context, after Position,
) (events []event.Event, next Position, lost uint64) {
	for {
		j.mu.Lock()
		events, next, lost = j.read(after)
		more := j.more
		j.mu.Unlock()
		if len(events) > 0 || lost > 0 {
			return events, next, lost
		}
		select {
		case <-more:
		case <-ctx.Done():
			return nil, next, lost
		}
	}
}

// read is Read without waiting. j.mu is held.
func (j *Journal) read(after Position) (events []event.Event, next Position, lost uint64) {
	oldest := j.next - min(j.next, uint64(len(j.kept)))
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
	next = Position{j.id, from, after.until}
	for ; next.number < j.next && len(events) < most; next.number++ {
		e := j.at(next.number)
		if lost += e.missed; e.missed == 0 {
			events, next.until = append(events, e.Event), e.Time
		}
	}
	if next.number == j.next {
		next.until = time.Now()
	}
	return events, next, lost
}

// newest is the position before the last events, at most so many.
func (j *Journal) newest(last int) Position {
	j.mu.Lock()
	defer j.mu.Unlock()
	return Position{journal: j.id, number: j.next - min(j.next, uint64(last))}
}

func (j *Journal) at(number uint64) *entry { return &j.kept[number%uint64(len(j.kept))] }
