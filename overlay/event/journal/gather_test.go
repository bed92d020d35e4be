package journal_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/event/journal"
)

// node is a fake node with a journal.
type node struct {
	*journal.Journal
	name     string
	manager  bool
	hangs    bool
	requests atomic.Int64
}

func (n *node) emit(name, scope string) {
	n.Add(event.Event{Time: time.Now(), Node: n.name, Name: name, Scope: scope})
}

func (n *node) source() journal.Source {
	return journal.Source{Name: n.name, Manager: n.manager, Read: func(ctx context.Context, r event.Request) (event.Page, error) {
		n.requests.Add(1)
		if n.hangs {
			<-ctx.Done()
			return event.Page{}, ctx.Err()
		}
		return n.Answer(ctx, r)
	}}
}

// A manager returns each cluster-scoped event once, and the node-scoped events of all nodes,
// including those from before its own daemon started.
func TestGathering(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		others := map[overlay.NodeID]journal.Source{}
		begin := func(name string, manager bool) *node {
			n := &node{Journal: journal.New(journal.DefaultCapacity), name: name, manager: manager}
			if name != "m1" {
				others[overlay.NodeID(name)] = n.source()
			}
			return n
		}
		emitOnAll := func(name string, nodes ...*node) { // a cluster-scoped event
			for _, n := range nodes {
				n.emit(name, overlay.ScopeCluster)
			}
			time.Sleep(time.Second)
		}
		m2, w := begin("m2", true), begin("w", false)
		emitOnAll("before", m2, w)
		w.emit("web", overlay.ScopeNode)
		time.Sleep(time.Second)
		m1, hung := begin("m1", true), begin("hung", false)
		hung.hangs = true
		emitOnAll("first", m1, m2, w)
		g := journal.NewGatherer(m1.source(), func() map[overlay.NodeID]journal.Source { return others })
		defer g.Close()

		requested := time.Now()
		r := event.Request{Since: start, Wait: time.Second}
		expect := func(want string) {
			t.Helper()
			page, err := g.Answer(t.Context(), r)
			var got []string
			for _, e := range page.Events {
				got = append(got, e.Node+":"+e.Name)
			}
			if err != nil || strings.Join(got, " ") != want {
				t.Errorf("%v: got %q, want %q", err, got, want)
			}
			if fmt.Sprint(page.Silent) != "[hung]" {
				t.Errorf("unreachable nodes: %s, want [hung]", page.Silent)
			}
			r.After = page.Next
		}
		expect("m2:before w:web m1:first")
		if took := time.Since(requested); took > 4*time.Second {
			t.Errorf("with a node that hangs the answer took %v", took)
		}
		expect("")
		w.emit("db", overlay.ScopeNode)
		time.Sleep(time.Millisecond)
		expect("w:db")
		emitOnAll("second", m1, m2, w)
		expect("m1:second")

		r = event.Request{Since: time.Now()}
		expect("") // a later start time reuses the gathering
		r = event.Request{Since: start.Add(-time.Hour)}
		expect("m2:before w:web m1:first w:db m1:second") // an earlier one starts a new gathering

		time.Sleep(5 * time.Minute)
		synctest.Wait()
		before := w.requests.Load()
		time.Sleep(5 * time.Minute)
		if w.requests.Load() != before {
			t.Error("nodes are still polled without a client")
		}
		w.emit("late", overlay.ScopeNode)
		expect("w:late") // a returning client resumes at its position
	})
}

// A node that is back is no longer reported as unreachable: at once to a new client, and after the
// next attempt to one that is following.
func TestGatheringNoticesAReturningNode(t *testing.T) {
	for _, following := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			own, worker := &node{Journal: journal.New(journal.DefaultCapacity), name: "m"}, journal.New(journal.DefaultCapacity)
			var up atomic.Bool
			others := map[overlay.NodeID]journal.Source{"w": {Name: "w", Read: func(ctx context.Context, r event.Request) (event.Page, error) {
				if !up.Load() {
					return event.Page{}, errors.New("connection refused")
				}
				return worker.Answer(ctx, r)
			}}}
			g := journal.NewGatherer(own.source(), func() map[overlay.NodeID]journal.Source { return others })
			defer g.Close()
			r := event.Request{Since: time.Now()}
			page, err := g.Answer(t.Context(), r)
			if err != nil || len(page.Silent) != 1 {
				t.Fatalf("while the node is down: unreachable are %v, %v", page.Silent, err)
			}
			synctest.Wait()
			up.Store(true)
			if following {
				r.After = page.Next
				time.Sleep(3 * time.Second)
			}
			if page, err = g.Answer(t.Context(), r); err != nil || len(page.Silent) > 0 {
				t.Errorf("following=%v: unreachable are %v, %v; want none", following, page.Silent, err)
			}
		})
	}
}
