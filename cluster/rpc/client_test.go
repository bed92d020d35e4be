package rpc

import (
	"slices"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// The preferred manager is tried first, and this node last.
func TestManagerOrder(t *testing.T) {
	ids := func(c *Client) (out []overlay.NodeID) {
		for _, m := range c.Managers() {
			out = append(out, m.ID)
		}
		return out
	}
	all := func(ids ...overlay.NodeID) (out []Manager) {
		for _, id := range ids {
			out = append(out, Manager{ID: id})
		}
		return out
	}
	for _, tc := range []struct {
		name   string
		prefer overlay.NodeID
		set    []Manager
		want   []overlay.NodeID
	}{
		{"this node goes last", "", all("a", "self", "b"), []overlay.NodeID{"a", "b", "self"}},
		{"the one in use stays first", "b", all("a", "self", "b"), []overlay.NodeID{"b", "a", "self"}},
		{"this node stays first if in use", "self", all("a", "self", "b"), []overlay.NodeID{"self", "b", "a"}},
		{"a removed manager is dropped", "b", all("a", "self"), []overlay.NodeID{"a", "self"}},
		{"an empty list keeps the previous managers", "", nil, []overlay.NodeID{"a", "b", "self"}},
	} {
		c := NewClient("self", nil, all("self", "a", "b"))
		c.prefer(tc.prefer)
		c.SetManagers(tc.set)
		if got := ids(c); !slices.Equal(got, tc.want) {
			t.Errorf("%s: asked in the order %v, want %v", tc.name, got, tc.want)
		}
	}
	c := NewClient("self", nil, all("a", "b", "self"))
	leads := true
	c.IsLeader = func() bool { return leads }
	if got := c.order(); !slices.Equal(got, []overlay.NodeID{"self", "a", "b"}) {
		t.Errorf("order on the leader = %v", got)
	}
	leads = false
	if got := c.order(); !slices.Equal(got, []overlay.NodeID{"a", "b", "self"}) {
		t.Errorf("order on a former leader = %v", got)
	}
}
