package records

import (
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// KeptTombstones is the number of recent tombstones that survive a compaction, so that their
// addresses are not reused soon.
const KeptTombstones = 128

// Compaction drops old tombstones. It reissues the records of live endpoints, then adds a record
// with a watermark (Floor) that invalidates all records up to it. Every node then drops those
// records, even the ones whose tombstone it missed.
type Compaction struct {
	Statements []Statement // empty if no compaction is due
	Floor      overlay.Version
	entries    []entry
}

// Compact signs a compaction if there are many tombstones. If it returns an error, the statements
// must not be published.
func (l *Log) Compact(signer Signer, endpoints []Endpoint) (c Compaction, err error) {
	watermark, due := l.watermark(endpoints)
	if !due {
		return c, nil
	}

	var unsigned []overlay.Record
	for _, e := range endpoints {
		invalidated := l.newest[e.Record.Endpoint].version.Compare(watermark) <= 0
		if invalidated && !e.Lost && !e.Changing {
			unsigned = append(unsigned, e.Record)
		}
	}
	unsigned = append(unsigned, overlay.Record{Endpoint: signer.NewID(), Deleted: true, Floor: watermark.Number})

	for _, r := range unsigned {
		s, err := l.sign(signer, r)
		if err != nil {
			return c, err
		}
		c.Statements = append(c.Statements, s.Statement)
		c.entries = append(c.entries, s)
	}
	c.Floor = watermark
	return c, nil
}

// watermark returns the watermark for a compaction, and whether one is due.
func (l *Log) watermark(endpoints []Endpoint) (floor overlay.Version, due bool) {
	floor = overlay.Version(l.counter)
	live := map[overlay.EndpointID]bool{}
	for _, e := range endpoints {
		id := e.Record.Endpoint
		if !e.Lost {
			live[id] = true
		}
		if v := l.newest[id].version; e.Changing && v.Incarnation == l.counter.Incarnation {
			// This record may not be saved or published yet.
			floor.Number = min(floor.Number, v.Number-1)
		}
	}

	manyTombstones := len(l.newest) >= 2*(KeptTombstones+len(live))
	if !manyTombstones || len(l.reissued) > 0 {
		return floor, false
	}

	var tombstones []overlay.Version
	for id, s := range l.newest {
		if !live[id] {
			tombstones = append(tombstones, s.version)
		}
	}
	slices.SortFunc(tombstones, overlay.Version.Compare)
	if lastDropped := tombstones[len(tombstones)-1-KeptTombstones]; lastDropped.Compare(floor) < 0 {
		floor = lastDropped
	}
	return floor, floor.Incarnation == l.counter.Incarnation && floor.Number > 0
}

// Compacted applies a compaction that was saved and published, unless a new incarnation has
// started.
func (l *Log) Compacted(c Compaction) {
	if l.counter.Incarnation != c.Floor.Incarnation {
		return
	}

	for _, s := range c.entries {
		if l.newest[s.Endpoint].version.Compare(s.version) < 0 {
			l.newest[s.Endpoint] = s
		}
	}
	maps.DeleteFunc(l.newest, func(_ overlay.EndpointID, s entry) bool {
		return s.version.Compare(c.Floor) <= 0
	})
}
