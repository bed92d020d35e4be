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
	numClasses
)

// flowLog is a bounded table of flows, which evicts the least recently seen.
type flowLog struct {
	entries map[flows.Key]*list.Element // of *flows.Flow
	recent  [numClasses]list.List       // most recent first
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
func (l *flowLog) add(f flows.Flow, now time.Time) {
	f.First, f.Last = now, now
	f.Count = 1
	recent := &l.recent[classOf(f)]

	if e := l.entries[f.Key()]; e != nil {
		old := e.Value.(*flows.Flow)
		f.First = old.First
		f.Count += old.Count
		f.To.Names = unionNames(f.To.Names, old.To.Names)
		*old = f
		recent.MoveToFront(e)
		return
	}

	if recent.Len() == maxFlows {
		oldest := recent.Remove(recent.Back()).(*flows.Flow)
		delete(l.entries, oldest.Key())
		l.omitted++
	}
	if l.entries == nil {
		l.entries = map[flows.Key]*list.Element{}
	}
	l.entries[f.Key()] = recent.PushFront(&f)
}

// unionNames returns a new sorted list of the names in a and, as far as they fit, those in b.
func unionNames(a, b []string) []string {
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
func (l *flowLog) has(f flows.Flow) bool {
	for _, verdict := range []flows.Verdict{flows.Allowed, flows.Audited, flows.Denied} {
		f.Verdict = verdict
		if l.entries[f.Key()] != nil {
			return true
		}
	}
	return false
}

// appendTo appends the flows that were seen after a time.
func (l *flowLog) appendTo(all []flows.Flow, after time.Time, deniedOnly bool) []flows.Flow {
	for class := range numClasses {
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
