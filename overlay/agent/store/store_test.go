package store

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/agent/records"
)

const (
	blue = overlay.NetworkID("b1000000000000000000000000000000")
	red  = overlay.NetworkID("c1000000000000000000000000000000")
	web  = overlay.EndpointID("e1000000000000000000000000000000")
	db   = overlay.EndpointID("e2000000000000000000000000000000")
	gone = overlay.EndpointID("e3000000000000000000000000000000")
	last = overlay.EndpointID("e4000000000000000000000000000000")
)

func open(t *testing.T, path string) *Store {
	t.Helper()
	s, err := Open(path, "")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return s
}

// statement returns an unsigned statement with the given version.
func statement(id overlay.NetworkID, e overlay.EndpointID, incarnation, number uint64) records.Statement {
	body, _ := json.Marshal(overlay.Record{V: 1, Network: id, Endpoint: e, Incarnation: incarnation, Number: number})
	return records.Statement{Network: id, Endpoint: e, Signed: overlay.Signed{Body: body}}
}

// Saved changes are loaded again, and the highest versions win regardless of order.
func TestSaveAndLoad(t *testing.T) {
	path := filepath.Join(t.TempDir(), "node.db")
	s := open(t, path)
	row := func(id overlay.NetworkID, e overlay.EndpointID) *agent.Row {
		return &agent.Row{V: 1, Network: id, ID: e}
	}
	released := []overlay.GrantedRange{}
	for i, c := range []agent.Change{
		{Network: blue, Counter: records.Counter{Incarnation: 1, Number: 7}, Put: row(blue, web), Records: []records.Statement{statement(blue, web, 1, 7)}},
		{Network: blue, Counter: records.Counter{Incarnation: 1, Number: 5}, Records: []records.Statement{statement(blue, web, 1, 5)}}, // late
		{Network: blue, Counter: records.Counter{Incarnation: 2, Number: 1}, Records: []records.Statement{statement(blue, web, 2, 1)}},
		{Network: blue, Delete: []overlay.EndpointID{web, db}, Put: row(blue, db), Released: &released}, // one row replaces another
		{Network: blue, Records: []records.Statement{statement(blue, gone, 1, 9), statement(blue, last, 2, 3)}},
		{Network: blue, Records: []records.Statement{statement(blue, web, 2, 4)}, Floor: overlay.Version{Incarnation: 2, Number: 3}},
		{Network: red, Put: row(red, web), Records: []records.Statement{statement(red, web, 1, 1)}},
		{Network: red, DeleteNetwork: true},
	} {
		if err := s.Save(c); err != nil {
			t.Fatalf("change %d: %v", i, err)
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	got, err := open(t, path).Load()
	if err != nil {
		t.Fatal(err)
	}
	want := agent.Saved{
		Endpoints: []agent.Row{*row(blue, db)}, Records: []records.Statement{statement(blue, web, 2, 4)},
		Counters: map[overlay.NetworkID]records.Counter{blue: {Incarnation: 2, Number: 1}},
		Released: map[overlay.NetworkID][]overlay.GrantedRange{blue: {}},
	}
	if d := cmp.Diff(want, got); d != "" {
		t.Errorf("loaded state differs (-want +got):\n%s", d)
	}
}

func TestNextNumber(t *testing.T) {
	s := open(t, filepath.Join(t.TempDir(), "node.db"))
	for _, step := range []struct{ above, want uint64 }{{0, 1}, {0, 2}, {9, 10}, {3, 11}, {0, 12}} {
		if n, err := s.NextNumber(step.above); err != nil || n != step.want {
			t.Errorf("NextNumber(%d) = %d, %v; want %d", step.above, n, err, step.want)
		}
	}
}

func TestOpenTwice(t *testing.T) {
	path := filepath.Join(t.TempDir(), "node.db")
	open(t, path)
	if _, err := Open(path, ""); overlay.KindOf(err) != overlay.InUse {
		t.Errorf("opening the store twice: got %v, want kind InUse", err)
	}
}

func TestLeave(t *testing.T) {
	s := open(t, filepath.Join(t.TempDir(), "node.db"))
	if n, err := s.NextNumber(0); err != nil || n != 1 {
		t.Fatal(n, err)
	}
	if err := s.Save(agent.Change{Network: blue, Put: &agent.Row{V: 1, ID: web}}); err != nil {
		t.Fatal(err)
	}
	if err := s.Leave(); err != nil {
		t.Fatal(err)
	}
	if got, err := s.Load(); err != nil || len(got.Endpoints) > 0 {
		t.Errorf("after Leave: %+v, %v", got, err)
	}
	if n, err := s.NextNumber(0); err != nil || n != 1 {
		t.Errorf("after Leave, NextNumber = %d, %v", n, err)
	}
}

// Parsing a cluster state with thousands of networks is slow, and it is loaded several times at
// startup.
func TestClusterStateIsParsedOnce(t *testing.T) {
	path := filepath.Join(t.TempDir(), "node.db")
	s := open(t, path)
	if err := s.SaveClusterState(&overlay.ClusterState{V: 1, Revision: 7}); err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s = open(t, path)
	f, err := s.LoadClusterState()
	if again, _ := s.LoadClusterState(); err != nil || f.Revision != 7 || again != f {
		t.Errorf("LoadFacts = %+v, then %+v, %v; want the same state at revision 7", f, again, err)
	}
	if err := s.Leave(); err != nil {
		t.Fatal(err)
	}
	if f, err := s.LoadClusterState(); f != nil || err != nil {
		t.Errorf("after Leave: %+v, %v", f, err)
	}
}

func TestErrorsDescribeTheValue(t *testing.T) {
	s := open(t, filepath.Join(t.TempDir(), "node.db"))
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}

	err := s.SaveClusterState(&overlay.ClusterState{V: 1})
	if want := "failed to write the cluster state"; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("SaveClusterState: got %v, want %q", err, want)
	}
	_, err = s.LoadLocalNetworks()
	if want := "failed to read the node-local networks"; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("LoadLocalNetworks: got %v, want %q", err, want)
	}
}
