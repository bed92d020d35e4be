package table

import (
	"fmt"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/overlay"
)

// publisher simulates an owner. It keeps its current records, and every record that it ever
// published.
type publisher struct {
	number    uint64
	own       map[int]overlay.Claim // by endpoint
	published []overlay.Claim
}

func (s *publisher) publish(e int, ip string, floor uint64) overlay.Claim {
	s.number++
	c := claim(a, 1, s.number, e, ip, 1)
	c.Record.Floor = floor
	s.own[e] = c
	s.published = append(s.published, c)
	return c
}

// compact republishes the live endpoints at or below floor, and then publishes the new floor.
func (s *publisher) compact(floor uint64) (records []overlay.Claim) {
	for e, c := range s.own {
		switch {
		case c.Record.Number > floor:
		case c.Record.Deleted:
			delete(s.own, e)
		default:
			records = append(records, s.publish(e, c.Record.IPs[0].String(), 0))
		}
	}
	return append(records, s.publish(1000+int(s.number), "", floor))
}

func (s *publisher) live() (ns []uint64) {
	for _, c := range s.own {
		if !c.Record.Deleted {
			ns = append(ns, c.Record.Number)
		}
	}
	slices.Sort(ns)
	return ns
}

func numbers(cs []*overlay.Claim) (ns []uint64) {
	for _, c := range cs {
		ns = append(ns, c.Record.Number)
	}
	slices.Sort(ns)
	return ns
}

// held returns a table's state for owner a.
func held(t *Table) *owner {
	_, o := t.ensureOwner(net, a)
	return o
}

// exchange copies missing claims from one table to another, at most the given number per owner. by
// is the node that holds from.
func exchange(to, from *Table, by overlay.NodeID, limit int) (more bool) {
	for _, b := range from.Missing(net, to.Digest(net, by)) {
		if more = len(b.Claims) > limit; more {
			b = b.First(limit)
		}
		to.MergeBatch(net, by, b)
	}
	return more
}

// Endpoints change and are compacted while pushes are lost, delayed and duplicated, and tables run
// partial exchanges. After a full exchange with the owner, every table matches the owner's, and
// replays do not change that.
func TestCompactedRecordsStayDeleted(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		owner := publisher{own: map[int]overlay.Claim{}}
		tables := []*Table{New(), New(), New(), New()} // the first is the owner's
		pick := func(what string) *Table { return tables[rapid.IntRange(0, len(tables)-1).Draw(t, what)] }
		t.Repeat(map[string]func(*rapid.T){
			"change": func(t *rapid.T) {
				e, ip := rapid.IntRange(0, 5).Draw(t, "endpoint"), ""
				if rapid.Bool().Draw(t, "live") {
					ip = fmt.Sprint("10.0.0.", e+1)
				}
				tables[0].Merge(owner.publish(e, ip, 0))
			},
			"compact": func(t *rapid.T) {
				if owner.number == 0 {
					return
				}
				for _, c := range owner.compact(rapid.Uint64Range(1, owner.number).Draw(t, "floor")) {
					tables[0].Merge(c)
				}
			},
			"push": func(t *rapid.T) {
				if len(owner.published) > 0 {
					pick("to").Merge(owner.published[rapid.IntRange(0, len(owner.published)-1).Draw(t, "record index")])
				}
			},
			"exchange": func(t *rapid.T) {
				to, from, by := pick("to"), pick("from"), b
				if from == tables[0] {
					by = a
				}
				if to != from && to != tables[0] { // an owner never accepts its own records from others
					exchange(to, from, by, rapid.IntRange(1, 4).Draw(t, "limit"))
				}
			},
			"": func(t *rapid.T) {
				if d := cmp.Diff(owner.live(), numbers(tables[0].Live(net))); d != "" {
					t.Fatalf("the owner's table differs from what it published:\n%s", d)
				}
			},
		})
		for _, to := range tables[1:] {
			for exchange(to, tables[0], a, 3) {
			}
			for range 2 {
				o := held(to)
				if d := cmp.Diff(owner.live(), numbers(to.Live(net))); d != "" {
					t.Fatalf("live endpoints differ:\n%s", d)
				}
				if len(o.claims) > len(owner.own) {
					t.Fatalf("%d claims are held, and the owner has %d", len(o.claims), len(owner.own))
				}
				for _, c := range owner.published { // replay
					to.Merge(c)
				}
			}
		}
	})
}

// A floor takes effect only once all republished records have arrived, so a live endpoint never
// disappears.
func TestFloorWaitsForRepublishedRecords(t *testing.T) {
	owner := publisher{own: map[int]overlay.Claim{}}
	tb := New()
	tb.Merge(owner.publish(1, "10.0.0.1", 0))
	tb.Merge(owner.publish(2, "10.0.0.2", 0))
	tb.Merge(owner.publish(2, "", 0))
	records := owner.compact(3)
	for _, c := range slices.Backward(records) {
		tb.Merge(c)
		if live := tb.Live(net); len(live) != 1 {
			t.Errorf("after record %d it has %v", c.Record.Number, names(live))
		}
	}
	if n := len(held(tb).claims); n != 2 {
		t.Errorf("%d claims are held, want the endpoint and the floor", n)
	}
}

// A node that missed both a deletion and its compacted tombstone still drops the endpoint.
func TestDeletionAfterTombstoneIsCompacted(t *testing.T) {
	owner := publisher{own: map[int]overlay.Claim{}}
	current, stale, third := New(), New(), New()
	c := owner.publish(1, "10.0.0.1", 0)
	current.Merge(c)
	stale.Merge(c)
	current.Merge(owner.publish(1, "", 0))
	for _, c := range owner.compact(2) {
		current.Merge(c)
	}
	exchange(third, stale, b, 9) // the partitioned node relays its stale record
	if len(third.Live(net)) != 1 {
		t.Fatal("the third table did not receive the endpoint")
	}
	for name, tb := range map[string]*Table{"cut off": stale, "third": third} {
		exchange(tb, current, a, 9)
		if live := tb.Live(net); len(live) > 0 {
			t.Errorf("%s: %v", name, names(live))
		}
	}
	if exchange(current, stale, b, 9); current.Merge(c) || len(current.Live(net)) > 0 {
		t.Error("the deleted endpoint came back")
	}
}

// After 100,000 attaches and detaches, the table stays small, including on a node that joins late.
func TestTombstonesDoNotPileUp(t *testing.T) {
	owner := publisher{own: map[int]overlay.Claim{}}
	tb, late := New(), New()
	peak := 0
	for e := range 100_000 {
		tb.Merge(owner.publish(e, "10.0.0.1", 0))
		if e%1000 != 0 { // a few stay
			tb.Merge(owner.publish(e, "", 0))
		}
		if e%500 == 499 {
			for _, c := range owner.compact(owner.number - 100) {
				tb.Merge(c)
			}
		}
		peak = max(peak, len(held(tb).claims))
	}
	exchange(late, tb, a, 10_000)
	if late := len(held(late).claims); peak > 1000 || late > 300 || len(held(tb).ahead) > 0 {
		t.Errorf("up to %d claims were held; a late joiner got %d", peak, late)
	}
}

// Skipped numbers do not hold back the mark.
func TestSkip(t *testing.T) {
	version := func(i, n uint64) overlay.Version { return overlay.Version{Incarnation: i, Number: n} }
	tb := New()
	for _, step := range []struct {
		do   func()
		want overlay.Version
	}{
		{func() { tb.Skip(net, a, version(1, 1), version(1, 1)) }, version(1, 1)},
		{func() { tb.Skip(net, a, version(1, 4), version(1, 5)) }, version(1, 1)},
		{func() { tb.Merge(claim(a, 1, 2, 1, "10.0.0.1", 1)) }, version(1, 2)},
		{func() { tb.Merge(claim(a, 1, 3, 1, "10.0.0.1", 1)) }, version(1, 5)},
		{func() { tb.Skip(net, a, version(2, 1), version(2, 9)) }, version(2, 9)},
		{func() { tb.Skip(net, a, version(1, 1), version(1, 99)) }, version(2, 9)},
	} {
		step.do()
		if m := tb.Mark(net, a); m != step.want {
			t.Errorf("the mark is %v, want %v", m, step.want)
		}
	}
}
