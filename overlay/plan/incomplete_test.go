package plan

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// missingNodeB says that nothing is known about node B, which may have any address.
func missingNodeB(n Network) Missing {
	node := NewUnknownNode(nodeB, []datapath.AddrRange{{First: netip.IPv4Unspecified(), Last: netip.MustParseAddr("ff00::")}})
	node.LacksVTEP = true
	missing := Missing{Nodes: datapath.Unknown{node}, Ports: map[ServicePort]bool{}}
	for _, s := range n.Services {
		for _, p := range s.Follow() {
			missing.Ports[ServicePort{s.ID, p}] = true
		}
	}
	return missing
}

// A node keeps its place in the kernel without any of its records, but only while it participates.
func TestUnknownNodeIsKept(t *testing.T) {
	for name, v := range map[string]View{"unencrypted": view(), "encrypted": encryptedView()} {
		have := datapath.NewState()
		apply := func() (deletions []datapath.Op, allowed int) {
			for _, op := range datapath.Diff(have, new(Build(v))) {
				if have.Apply(op); strings.HasPrefix(op.String(), "delete") {
					deletions = append(deletions, op)
				}
			}
			for _, table := range have.Tables {
				list, _ := table.(datapath.Allowlist)
				allowed += len(list.Allowed)
			}
			return deletions, allowed
		}
		_, before := apply()

		delete(v.Nodes, nodeB)
		v.with(blue, func(n *Network) {
			n.Missing = missingNodeB(*n)
			n.Remote = slices.DeleteFunc(n.Remote, func(c *overlay.Claim) bool { return c.Record.Owner == nodeB })
		})
		if deletions, allowed := apply(); len(deletions) > 0 || allowed != before {
			t.Errorf("%s: got %v and %d allowed VTEPs, want no deletion and %d", name, deletions, allowed, before)
		}
		if ops := datapath.Diff(have, new(Build(v))); len(ops) > 0 {
			t.Errorf("%s: a second pass has %v", name, ops)
		}

		v.with(blue, func(n *Network) { n.Participants, n.Missing = []overlay.NodeID{nodeA, nodeC}, Missing{} })
		if deletions, allowed := apply(); len(deletions) == 0 || allowed != before-1 {
			t.Errorf("%s: its removal gave %v and %d of %d allowed VTEPs", name, deletions, allowed, before)
		}
	}
}
