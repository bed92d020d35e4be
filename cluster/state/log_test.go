package state

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/heddle-net/heddle/overlay"
)

// TestUnreadableEntriesAreFatal checks that unreadable entries are fatal rather than rejected or
// skipped.
func TestUnreadableEntriesAreFatal(t *testing.T) {
	for _, tc := range []struct{ name, entry, part string }{
		{"nothing", ``, "not a command"},
		{"no JSON", `{`, "not a command"},
		{"null", `null`, "command version 0"},
		{"later version", `{"v":2,"level":1,"kind":"grant","body":{},"more":1}`, "command version 2"},
		{"higher level", `{"v":1,"level":99,"kind":"grant","body":{}}`, "feature level 99"},
		{"no level", `{"v":1,"kind":"grant","body":{}}`, "feature level 0"},
		{"unknown kind", `{"v":1,"level":1,"kind":"dance","body":{}}`, `unknown command "dance"`},
		{"reserved kind", `{"v":1,"level":1,"kind":"recover","body":{}}`, `unknown command "recover"`},
		{"unknown field", `{"v":1,"level":1,"kind":"grant","body":{"colour":1}}`, "colour"},
		{"unknown field outside", `{"v":1,"level":1,"kind":"grant","body":{},"more":1}`, "more"},
		{"no body", `{"v":1,"level":1,"kind":"grant"}`, "failed to decode command grant"},
		{"wrong type", `{"v":1,"level":1,"kind":"grant","body":{"want":"x"}}`, "failed to decode command grant"},
		{"two commands", `{"v":1,"level":1,"kind":"grant","body":{}}{}`, "not a command"},
		{"long request ID", `{"v":1,"level":1,"kind":"grant","body":{},"req":"` + strings.Repeat("x", 65) + `"}`, "failed to decode command"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			w := threeNodes(t)
			before := snapshot(t, w.s)
			_, err := w.s.Apply(w.index+1, []byte(tc.entry))
			if !Fatal(err) || overlay.KindOf(err) != overlay.Unread || !strings.Contains(err.Error(), tc.part) {
				t.Errorf("%v (fatal %v, %s), want %q", err, Fatal(err), overlay.KindOf(err), tc.part)
			}
			if !bytes.Equal(before, snapshot(t, w.s)) {
				t.Error("an unreadable entry changed the state")
			}
		})
	}
	w := threeNodes(t)
	if _, err := w.s.Apply(w.index, w.log[0]); !Fatal(err) {
		t.Errorf("an index twice: %v", err)
	}
	if _, err := Encode(Level, strings.Repeat("x", 65), GrantLease{}); err == nil {
		t.Error("a long request ID was encoded")
	}
}

func TestBadSnapshots(t *testing.T) {
	w := threeNodes(t)
	w.do(network4("blue", "10.1.0.0/29"), network4("red"), GrantLease{Network: netID("blue"), Node: nid("w1")}, GrantLease{Network: netID("blue"), Node: nid("w2")}, RemoveNode{Node: nid("w2")})
	good := string(snapshot(t, w.s))
	replaced := func(old, new string) string {
		if !strings.Contains(good, old) {
			t.Fatalf("the snapshot has no %s", old)
		}
		return strings.Replace(good, old, new, 1)
	}
	for _, tc := range []struct{ name, file, part string }{
		{"nothing", "", "failed to decode snapshot"},
		{"truncated", good[:len(good)/2], "failed to decode snapshot"},
		{"later version", replaced(`{"v":1`, `{"v":2`), "snapshot version 2"},
		{"higher level", replaced(`"level":13`, `"level":99`), "feature level 99"},
		{"unknown field", replaced(`"applied"`, `"x":1,"applied"`), "failed to decode snapshot"},
		{"no key", replaced(`"signingKeys":[`, `"signingKeys":[],"tokens":{},"members":{},"done":[],"gossipKeys":[`), "malformed"},
		{"VNI twice", replaced(`"vni":8388608`, `"vni":8388609`), "duplicate name or VNI"},
		{"fence outside", replaced(`"first":"10.1.0.3","last":"10.1.0.3"`, `"first":"10.1.0.3","last":"10.2.0.3"`), "not an address range"},
		{"fence over a lease", replaced(`"first":"10.1.0.3","last":"10.1.0.3"`, `"first":"10.1.0.2","last":"10.1.0.2"`), "leased twice"},
		{"another's row", replaced(`"nodes":{"`, `"nodes":{"x`), "mismatched ID"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := New()
			if err := s.Restore(strings.NewReader(good)); err != nil {
				t.Fatal(err)
			}
			err := s.Restore(strings.NewReader(tc.file))
			if !Fatal(err) || !strings.Contains(err.Error(), tc.part) {
				t.Errorf("%v, want %q", err, tc.part)
			}
			if got := string(snapshot(t, s)); got != good {
				t.Error("a failed Restore changed the state")
			}
		})
	}
	gone := errors.New("disk gone")
	if err := New().Restore(iotest.ErrReader(gone)); !errors.Is(err, gone) || Fatal(err) {
		t.Errorf("Restore from a failing reader = %v, want its error, not fatal", err)
	}
}

// TestRetry checks that a repeated request gets the first result and is not applied again.
func TestRetry(t *testing.T) {
	w := threeNodes(t)
	for _, tc := range []struct {
		req string
		cmd Command
	}{
		{"network", network4("blue", "10.1.0.0/28")},
		{"refused", changed(network4("blue"), func(c *CreateNetwork) { c.ID = netID("x") })},
		{"grant", GrantLease{Network: netID("blue"), Node: nid("w1"), Want: 1}},
		{"token", CreateToken{token("new", overlay.Worker)}},
		{"rotate", RotateTokens{token("newer", overlay.Worker)}},
		{"remove node", RemoveNode{Node: nid("w2")}},
		{"remove network", RemoveNetwork{netID("blue")}},
	} {
		t.Run(tc.req, func(t *testing.T) {
			first, err1 := w.tryReq(tc.req, tc.cmd)
			restored := New()
			if err := restored.Restore(bytes.NewReader(snapshot(t, w.s))); err != nil {
				t.Fatal(err)
			}
			for _, s := range []*State{w.s, restored} {
				e, _ := Encode(Level, tc.req, tc.cmd)
				again, err2 := s.Apply(w.index+1, e)
				if asJSON(t, first) != asJSON(t, again) || fmt.Sprint(err1) != fmt.Sprint(err2) || overlay.KindOf(err1) != overlay.KindOf(err2) {
					t.Errorf("the first attempt returned %v, %v, but the retry %v, %v", first, err1, again, err2)
				}
			}
			w.index++
		})
	}
	_, err := w.tryReq("grant", network4("red"))
	wantErr(t, err, overlay.Invalid, "was used for a grant command")
	_, err = w.tryReq("network", network4("blue"))
	wantErr(t, err, overlay.NotFound, "not found; see `heddle network ls`")
	for i := range maxOutcomes { // push them out
		w.tryReq(fmt.Sprint(i), RevokeToken{"x"})
	}
	if _, err := w.tryReq("network", network4("blue")); err != nil {
		t.Errorf("a request is remembered too long: %v", err)
	}
	if n := len(w.s.tables.outcomes.list); n != maxOutcomes || len(w.s.tables.outcomes.byReq) != n {
		t.Errorf("%d requests, %d by ID", n, len(w.s.tables.outcomes.byReq))
	}
	restored := New()
	if err := restored.Restore(bytes.NewReader(snapshot(t, w.s))); err != nil || !bytes.Equal(snapshot(t, restored), snapshot(t, w.s)) {
		t.Errorf("a full list of requests does not survive a snapshot: %v", err)
	}
	w.tryReq("last", RevokeToken{"x"})
	if restored.Apply(w.index, w.log[len(w.log)-1]); !bytes.Equal(snapshot(t, restored), snapshot(t, w.s)) {
		t.Error("after a restore, requests are forgotten in another order")
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func TestChanged(t *testing.T) {
	w := threeNodes(t)
	rev := w.s.View().Revision
	past, here, ahead := w.s.Changed(rev-1), w.s.Changed(rev), w.s.Changed(rev+1)
	if !isClosed(past) || isClosed(here) || isClosed(ahead) || w.s.Changed(rev) != here {
		t.Fatal("wrong channel states before any change")
	}
	w.try(RevokeToken{"x"})
	w.do(SetRole{nid("w1"), overlay.Worker})
	if isClosed(here) {
		t.Fatal("closed by a command that changed nothing")
	}
	restored := New()
	wait := restored.Changed(0)
	if err := restored.Restore(bytes.NewReader(snapshot(t, w.s))); err != nil || !isClosed(wait) {
		t.Fatalf("Restore did not signal a change: %v", err)
	}
	w.do(network4("blue")) // three entries later
	if !isClosed(here) || !isClosed(ahead) || len(w.s.waiting) != 0 {
		t.Fatal("a change did not close all waiting channels")
	}
}

// TestDeltaVisibility checks the deltas of a participant, a non-participant, a manager and a
// removed node.
func TestDeltaVisibility(t *testing.T) {
	w := threeNodes(t)
	w.do(network4("blue"), GrantLease{Network: netID("blue"), Node: nid("m1")})
	rev := w.s.View().Revision
	w.do(GrantLease{Network: netID("blue"), Node: nid("w1")})
	since := func(rev uint64, node string) overlay.Delta {
		t.Helper()
		d, ok := w.s.Since(rev, nid(node))
		if !ok || d.Revision != w.s.View().Revision {
			t.Fatalf("%s: %v, revision %d", node, ok, d.Revision)
		}
		return d
	}
	if d := since(rev, "w1"); len(d.Networks) != 1 || len(d.Leases) != 2 {
		t.Errorf("a new participant gets %+v", d)
	}
	entered := w.s.View().Revision
	w.do(GrantLease{Network: netID("blue"), Node: nid("w1")})
	if d := since(entered, "w1"); len(d.Networks) != 0 || len(d.Leases) != 1 {
		t.Errorf("a refill gives %+v", d)
	}
	if d := since(rev, "w2"); len(d.Networks)+len(d.Leases)+len(d.GoneLeases)+len(d.GoneNets) != 0 {
		t.Errorf("a non-participant gets %+v", d)
	}
	if d := since(rev, "m1"); len(d.Networks) != 0 || len(d.Leases) != 1 {
		t.Errorf("a participant gets %+v", d)
	}
	if f := w.s.StateFor(nid("w2")); f.Networks.Len()+len(f.Leases) != 0 || len(f.Nodes) != 3 || len(f.GossipKeys) != 1 {
		t.Errorf("a non-participant sees %+v", f)
	}
	rev = w.s.View().Revision
	w.do(RemoveNetwork{netID("blue")}, RemoveNode{Node: nid("w2")})
	if d := since(rev, "w1"); len(d.GoneNets) != 1 || len(d.GoneNodes) != 1 || len(d.Removals) != 1 {
		t.Errorf("after the removals: %+v", d)
	}
	if f := w.s.StateFor(nid("w2")); len(f.Nodes)+len(f.GossipKeys) != 0 || len(f.Removals) != 1 {
		t.Errorf("a removed node sees %+v", f)
	}
	if _, ok := w.s.Since(rev, nid("w2")); ok {
		t.Error("a removed node got a delta")
	}
	w.do(SetRole{nid("w1"), overlay.Manager})
	if _, ok := w.s.Since(rev, nid("w1")); ok {
		t.Error("a promoted node got a delta instead of the full state")
	}
	w.do(join("w3", "wt"), network4("red"), GrantLease{Network: netID("red"), Node: nid("m1")}, GrantLease{Network: netID("red"), Node: nid("w3")})
	f := w.s.StateFor(nid("w3"))
	w.do(RemoveNetwork{netID("red")}, network4("red"), GrantLease{Network: netID("red"), Node: nid("w3")}) // all in one delta
	if d := since(f.Revision, "w3"); asJSON(t, d.Apply(f)) != asJSON(t, w.s.StateFor(nid("w3"))) {
		t.Errorf("after a removal and a return: %+v", d)
	}
	restored := New()
	if err := restored.Restore(bytes.NewReader(snapshot(t, w.s))); err != nil {
		t.Fatal(err)
	}
	if _, ok := restored.Since(f.Revision, nid("w3")); ok {
		t.Error("a restored state returned a delta from before its snapshot")
	}
	ahead := w.index + 100
	if d, ok := w.s.Since(ahead, nid("w1")); !ok || d.Revision != ahead {
		t.Errorf("ahead of this manager: %+v %v", d, ok)
	}
}

func TestJournalIsBounded(t *testing.T) {
	w := threeNodes(t)
	rev := w.s.View().Revision
	for i := range maxJournal * 3 / 2 {
		w.do(UpdateNode{Node: nid("w2"), Control: netip.AddrPortFrom(addr("192.0.2.1"), uint16(1+i%2))})
	}
	if _, ok := w.s.Since(rev, nid("w1")); ok {
		t.Error("the journal was not trimmed")
	}
	d, ok := w.s.Since(w.s.View().Revision-maxJournal+1, nid("w1"))
	if !ok || len(d.Nodes) != 1 {
		t.Errorf("Since within the journal: ok = %v with %d nodes, want one node", ok, len(d.Nodes))
	}
	if n := len(w.s.journal.entries); n > maxJournal*3/2 {
		t.Errorf("the journal has %d entries, want at most %d", n, maxJournal*3/2)
	}
}
