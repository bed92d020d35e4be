package expiry

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/overlay"
)

const (
	after = 10 * time.Minute
	tick  = 10 * time.Second
)

var up, silent = Signs{Responds: true, Witnesses: true}, Signs{}

// world is a cluster in virtual time.
type world struct {
	t       rapid.TB
	survey  Survey
	state   State
	removed []string
}

func newWorld(t rapid.TB, nodes string) *world {
	w := &world{t: t, survey: Survey{At: time.Unix(1e9, 0), Nodes: map[overlay.NodeID]overlay.Node{}, Signs: map[overlay.NodeID]Signs{}}}
	return w.join(nodes)
}

// join adds nodes named m* (manager), p* (permanent) or e* (ephemeral), each with an optional /KEY=VALUE.
func (w *world) join(nodes string) *world {
	for field := range strings.FieldsSeq(nodes) {
		name, label, _ := strings.Cut(field, "/")
		n := overlay.Node{ID: overlay.NodeID(name), Role: overlay.Worker, Labels: map[string]string{}}
		if key, value, ok := strings.Cut(label, "="); ok {
			n.Labels[key] = value
		}
		switch name[0] {
		case 'm':
			n.Role = overlay.Manager
		case 'e':
			n.Labels[overlay.LabelEphemeral] = after.String()
		}
		w.survey.Nodes[n.ID], w.survey.Signs[n.ID] = n, up
	}
	return w
}

func (w *world) set(nodes string, signs Signs) *world {
	for name := range strings.FieldsSeq(nodes) {
		w.survey.Signs[overlay.NodeID(name)] = signs
	}
	return w
}

func (w *world) run(d time.Duration) *world {
	for range d / tick {
		w.survey.At = w.survey.At.Add(tick)
		w.state = w.state.Next(w.survey)
		for id := range w.survey.Nodes {
			if v, _ := w.state.Verdict(id); v.Due {
				w.removed = append(w.removed, string(id))
				delete(w.survey.Nodes, id)
			}
		}
	}
	return w
}

func (w *world) wantRemoved(nodes string) *world {
	w.t.Helper()
	if slices.Sort(w.removed); !slices.Equal(w.removed, strings.Fields(nodes)) {
		w.t.Fatalf("removed %q, want %q", w.removed, nodes)
	}
	return w
}

func fleet(size int) (names string) {
	for i := range size {
		names += fmt.Sprintf(" e%02d", i)
	}
	return names
}

func TestLoss(t *testing.T) {
	for _, tc := range []struct{ name, nodes, lost, removed, paused string }{
		{"one worker", "m1 e1 e2", "e1", "e1", ""},
		{"the only worker", "m1 m2 m3 e1/zone=a", "e1", "e1", ""},
		{"a worker and a manager", "m1 m2 m3 e1", "m3 e1", "e1", ""},
		{"permanent nodes", "m1 m2 m3 p1 e1", "m3 p1", "", ""},
		{"35 among three live nodes", "m1 p1 p2" + fleet(35), fleet(35), fleet(35), ""},
		{"most of a zone", "m1 e1/zone=a e2/zone=a e3/zone=a", "e1 e2", "e1 e2", ""},
		{"all but the leader", "m1 e1", "e1", "", "no other node"},
		{"all workers", "m1 m2 m3 e1 e2", "e1 e2", "", "partition"},
		{"all workers, one ephemeral", "m1 m2 m3 e1 p1", "e1 p1", "", "partition"},
		{"a zone", "m1 e1/zone=a e2/zone=a e3/zone=b", "e1 e2", "", "partition"},
		{"a zone with a manager", "m1 m2 m3/zone=a e1/zone=a e2/zone=b", "m3 e1", "", "partition"},
		{"a pool", "m1 p1 e1/pool=x e2/pool=x", "e1 e2", "", "partition"},
		{"a zone and another worker", "m1 e1/zone=a e2/zone=a e3/zone=b e4/zone=b", "e1 e2 e3", "e3", "partition"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			w := newWorld(t, tc.nodes).set(tc.lost, silent).run(after).wantRemoved("")
			w.run(tick).wantRemoved(tc.removed).run(time.Hour).wantRemoved(tc.removed)
			if v, _ := w.state.Verdict("e1"); !strings.Contains(v.Paused, tc.paused) {
				t.Errorf("verdict = %+v, want a pause for %q", v, tc.paused)
			}
		})
	}
}

func TestSignsOfLife(t *testing.T) {
	for _, signs := range []Signs{up, {DaemonSeenBy: "p1"}, {WorkloadsSeenBy: "p1"}} {
		w := newWorld(t, "m1 p1 e1").set("e1", silent).run(after).set("e1", signs).run(2 * maxPause)
		w.set("e1", silent).run(after - tick).wantRemoved("").run(2 * tick).wantRemoved("e1")
	}
	newWorld(t, "m1 p1 e1").set("e1", Signs{ProbedBy: "p1"}).run(2 * maxPause).wantRemoved("")
	newWorld(t, "m1 p1 e1").set("e1", Signs{HostIsUp: true}).run(maxPause).wantRemoved("").run(2 * after).wantRemoved("e1")
}

func TestSlowGossipDoesNotSplitPartition(t *testing.T) {
	w := newWorld(t, "m1 m2 m3 e1 e2").set("e1", silent).set("e2", Signs{DaemonSeenBy: "m1"}).run(2 * spread)
	w.set("e2", silent).run(time.Hour).wantRemoved("")
}

func TestScaleInToZero(t *testing.T) {
	paused := func() *world {
		return newWorld(t, "m1 m2 m3 e1 e2").set("e1 e2", silent).run(time.Hour).wantRemoved("")
	}
	paused().join("e3").run(spread).wantRemoved("e1 e2")
	paused().run(maxPause).wantRemoved("e1 e2")

	oneByOne := newWorld(t, "m1 m2 m3"+fleet(35))
	for name := range strings.FieldsSeq(fleet(35)) {
		oneByOne.set(name, silent).run(2 * tick)
	}
	oneByOne.run(after).wantRemoved(fleet(35))
}

func TestOnlyObservedTimeCounts(t *testing.T) {
	for name, interrupt := range map[string]func(*world){
		"new leader":     func(w *world) { w.state = State{} },
		"suspension":     func(w *world) { w.survey.At = w.survey.At.Add(2 * maxPause) },
		"clock set back": func(w *world) { w.survey.At = w.survey.At.Add(-time.Hour) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, "m1 p1 e1").set("e1", silent).run(after)
			interrupt(w)
			w.run(after).wantRemoved("").run(tick).wantRemoved("e1")
		})
	}
}

// Gossip finds the nodes of a partition missing, and back, one by one.
func TestPartitionRemovesNothing(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		workers := fleet(rapid.IntRange(2, 6).Draw(t, "workers"))
		w := newWorld(t, "m1 m2 m3"+workers).set(workers, Signs{DaemonSeenBy: "m1"})
		for _, signs := range []Signs{silent, up} {
			for _, name := range rapid.Permutation(strings.Fields(workers)).Draw(t, "order") {
				w.set(name, signs).run(tick * time.Duration(rapid.IntRange(0, 2).Draw(t, "delay")))
			}
			w.run(time.Minute * time.Duration(rapid.IntRange(0, 30).Draw(t, "minutes")))
		}
		w.wantRemoved("")
	})
}
