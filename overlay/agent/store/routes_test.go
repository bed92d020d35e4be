package store

import (
	"encoding/json"
	"maps"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
)

// The private paths of d15435ef become routes. Hints outlast a change of the node's address, and routes
// do not.
func TestRoutes(t *testing.T) {
	s := open(t, t.TempDir()+"/node.db")
	addr := netip.MustParseAddr
	old := `{"from":"10.0.0.1","peers":{"b":{"addr":"10.0.0.2","inUse":true},"c":{"addr":"10.0.0.3"}}}`
	if err := s.save(keyPrivatePaths, json.RawMessage(old)); err != nil {
		t.Fatal(err)
	}
	saved, err := s.LoadRoutes(addr("10.0.0.1"))
	want := map[overlay.NodeID]pair.Route{"b": {Addr: addr("10.0.0.2")}, "c": {Spare: addr("10.0.0.3")}}
	if err != nil || !maps.Equal(saved.Routes, want) {
		t.Fatalf("got %+v, %v", saved, err)
	}

	saved.Hints = map[overlay.NodeID]string{"b": "home.test:5377"}
	if err := s.SaveRoutes(addr("10.0.0.1"), saved); err != nil {
		t.Fatal(err)
	}
	if moved, err := s.LoadRoutes(addr("10.0.0.9")); err != nil || len(moved.Routes) > 0 || !maps.Equal(moved.Hints, saved.Hints) {
		t.Errorf("got %+v, %v", moved, err)
	}
}
