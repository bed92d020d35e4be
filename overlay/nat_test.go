package overlay

import (
	"net/netip"
	"slices"
	"testing"
)

func TestRelays(t *testing.T) {
	nodes := map[NodeID]Node{}
	add := func(id NodeID, role Role, at netip.Addr, labels map[string]string) {
		nodes[id] = Node{ID: id, Role: role, Number: uint32(len(nodes) + 1), Control: netip.AddrPortFrom(at, 5377), Labels: labels}
	}
	check := func(want ...NodeID) {
		t.Helper()
		if got := Relays(nodes); !slices.Equal(got, want) {
			t.Errorf("Relays = %v, want %v", got, want)
		}
	}
	public, preferred := netip.MustParseAddr("203.0.113.1"), map[string]string{RelayLabel: "true"}
	add("old", Worker, public, nil)
	add("manager", Manager, public, nil)
	check()
	add("home", Worker, RelayedAddr("home"), preferred)
	check("manager", "old")
	add("new", Worker, public, nil)
	add("labelled", Worker, public, preferred)
	check("labelled", "manager", "old")
}
