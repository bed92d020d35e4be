//go:build linux

package monitor

import (
	"container/list"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay/flows"
)

// maxFlows limits each class of flows in a network.
const maxFlows = 4096

// The classes of flows have separate limits, so that a port scan or a flood of DNS queries cannot
// evict the record of legitimate traffic.
const (
	classAllowed = iota
	classNotAllowed
	classLookup
	classes
)

// log is a bounded table of flows, which evicts the least recently seen.
type log struct {
	entries map[flows.Key]*list.Element // of *flows.Flow
	recent  [classes]list.List          // most recent first
	omitted uint64
}

func classOf(f flows.Flow) int {
	switch {
	case f.Proto == flows.ProtoLookup:
		return classLookup
	case f.Verdict == flows.Allowed:
		return classAllowed
	}
	return classNotAllowed
}

// add records that f was seen.
func (l *log) add(f flows.Flow, now time.Time) {
	f.First, f.Last, f.Count = now, now, 1
	recent := &l.recent[classOf(f)]
	if e := l.entries[f.Key()]; e != nil {
		old := e.Value.(*flows.Flow)
		f.First, f.Count, f.To.Names = old.First, old.Count+1, union(f.To.Names, old.To.Names)
		*old = f
		recent.MoveToFront(e)
		return
	}
	if recent.Len() == maxFlows {
		delete(l.entries, recent.Remove(recent.Back()).(*flows.Flow).Key())
		l.omitted++
	}
	if l.entries == nil {
		l.entries = map[flows.Key]*list.Element{}
	}
	l.entries[f.Key()] = recent.PushFront(&f)
}

// union returns a new sorted list of the names in a and, as far as they fit, those in b.
func union(a, b []string) []string {
	a = slices.Clone(a)
	for _, name := range b {
		if len(a) < flows.MaxNames && !slices.Contains(a, name) {
			a = append(a, name)
		}
	}
	slices.Sort(a)
	return a
}

// has reports whether f was seen with any verdict.
func (l *log) has(f flows.Flow) bool {
	return slices.ContainsFunc([]flows.Verdict{flows.Allowed, flows.Audited, flows.Denied}, func(v flows.Verdict) bool {
		f.Verdict = v
		return l.entries[f.Key()] != nil
	})
}

// appendTo appends the flows that were seen after a time.
func (l *log) appendTo(all []flows.Flow, after time.Time, deniedOnly bool) []flows.Flow {
	for class := range classes {
		if deniedOnly && class == classAllowed {
			continue
		}
		for e := l.recent[class].Front(); e != nil; e = e.Next() {
			if f := e.Value.(*flows.Flow); f.Last.After(after) {
				all = append(all, *f)
			}
		}
	}
	return all
}
