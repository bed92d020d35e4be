package journal

import (
	"time"

	"github.com/heddle-net/heddle/overlay/event"
)

type entry struct {
	event.Event
	missed uint64 // if not zero, the entry marks a gap of this many events
}

// ring holds the latest entries of a sequence, which are numbered from 0.
type ring struct {
	capacity int
	first    uint64 // number of entries[0]
	entries  []entry
}

// end returns the number of the next entry.
func (r *ring) end() uint64 { return r.first + uint64(len(r.entries)) }

func (r *ring) isFull() bool { return len(r.entries) == r.capacity }

// at returns an entry, or nil if the ring does not hold it.
func (r *ring) at(number uint64) *entry {
	if number < r.first || number >= r.end() {
		return nil
	}
	return &r.entries[number-r.first]
}

func (r *ring) push(e entry) {
	if r.isFull() {
		r.entries = r.entries[1:]
		r.first++
	}
	r.entries = append(r.entries, e)
}

// firstAfter returns the number of the first entry that is later than t.
func (r *ring) firstAfter(t time.Time) uint64 {
	number := r.first
	for number < r.end() && !r.at(number).Time.After(t) {
		number++
	}
	return number
}
