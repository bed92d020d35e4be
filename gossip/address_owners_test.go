package gossip

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// An address stays with its first claimant until that node gives it up. Two nodes may swap
// addresses.
func TestAddressOwnership(t *testing.T) {
	ip := func(n byte) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, n}) }
	p := addressOwners{}
	at := map[overlay.NodeID]netip.Addr{}
	move := func(id overlay.NodeID, to netip.Addr) { p.changeAddress(id, at[id], to); at[id] = to }
	holder := func(why string, a netip.Addr, want overlay.NodeID) {
		t.Helper()
		for id, claimed := range at {
			if claimed == a && p.isOwner(id, a) != (id == want) {
				t.Errorf("%s: %s is owned by node %.1s: %v", why, a, id, p.isOwner(id, a))
			}
		}
	}
	move(nodeA, ip(1))
	move(nodeB, ip(2))
	move(nodeB, ip(1))
	holder("b claims a's address", ip(1), nodeA)
	move(nodeA, ip(3))
	holder("a moved", ip(1), nodeB)
	move(nodeA, ip(1))
	move(nodeB, ip(3))
	holder("swapped", ip(1), nodeA)
	holder("swapped", ip(3), nodeB)
	move(nodeA, netip.Addr{})
	move(nodeB, ip(1))
	holder("a was removed", ip(1), nodeB)
	if !p.isOwner(nodeA, netip.Addr{}) {
		t.Error("the zero address was reported as a conflict")
	}
	if len(p) != 1 {
		t.Errorf("leftover entries: %v", p)
	}
}

// A conflict uses the node names from the cluster state, because a node record can claim any name.
func TestConflictUsesClusterStateNames(t *testing.T) {
	a, nodeList := node(t, nodeA, true), nodeListOf(t)
	nodeList.add(overlay.Node{ID: nodeA, Name: "good"})
	nodeList.add(overlay.Node{ID: nodeB, Name: "liar"})
	a.AddNodes([]overlay.SignedNode{{
		Identity: mustSign(t, overlay.DomainIdentity, signingKey, overlay.Identity{V: 1, Place: testPlace, Node: nodeB, Key: public(keyFor(string(nodeB))), Number: 2}),
		Record: mustSign(t, overlay.DomainNodeRecord, keyFor(string(nodeB)), overlay.NodeRecord{
			V: 1, Place: testPlace, Node: nodeB, Number: 1, Name: "good", DataPath4: netip.MustParseAddr("127.0.0.1"),
		}),
	}})
	if c := a.Conflicts(); len(c) != 1 || !strings.HasPrefix(c[0], "nodes good and liar ") {
		t.Errorf("Conflicts() = %q, want one between good and liar", c)
	}
	if p := a.Peers(); len(p) != 1 || p[0].Name != "liar" {
		t.Errorf("Peers() = %v, want one named liar", p)
	}
}
