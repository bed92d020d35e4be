package overlay

import (
	"net/netip"
	"strings"
	"testing"
)

var egress4, egress6 = netip.MustParseAddr("192.0.2.50"), netip.MustParseAddr("2001:db8::50")

func TestEgressIPValidation(t *testing.T) {
	to := func(s string) []netip.Prefix { return []netip.Prefix{netip.MustParsePrefix(s)} }
	for want, s := range map[string]EgressIPSpec{
		"":                         {Addresses: []netip.Addr{egress4, egress6}, To: to("2001:db8:1::/48")},
		"has no address; use":      {},
		"several addresses":        {Addresses: []netip.Addr{egress4, egress4.Next()}},
		"invalid egress address":   {Addresses: []netip.Addr{netip.IPv6Loopback()}},
		"use 203.0.113.0/24":       {Addresses: []netip.Addr{egress4}, To: to("203.0.113.7/24")},
		"no address in the family": {Addresses: []netip.Addr{egress4}, To: to("::/0")},
		"too many destinations":    {Addresses: []netip.Addr{egress4}, To: make([]netip.Prefix, MaxEgressDestinations+1)},
		"tag":                      {Addresses: []netip.Addr{egress4}, Tags: []string{"a b"}},
	} {
		s.Name = "out"
		err := EgressIPRequest{EgressIPSpec: s}.Validate()
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want an error containing %q", s, err, want)
		}
	}
}

func TestGatewayFollowsTheFloatingIP(t *testing.T) {
	edge := map[string]string{"edge": "yes"}
	e := EgressIP{EgressIPSpec: EgressIPSpec{Addresses: []netip.Addr{egress4}}}
	f := &ClusterState{
		Nodes:     map[NodeID]Node{"a": {Labels: edge}, "b": {Labels: edge}, "unlabelled": {}},
		Floating:  []FloatingAddress{{Address: egress4, NodeLabels: edge}},
		EgressIPs: []EgressIP{e},
	}
	records := map[NodeID]NodeRecord{"unlabelled": {GatewayTerms: map[netip.Addr]uint64{egress4: 99}}}
	record := func(id NodeID) (NodeRecord, bool) { r, ok := records[id]; return r, ok }
	step := func(what string, id NodeID, active []netip.Addr, wantTerm uint64, want NodeID) {
		t.Helper()
		records[id] = NodeRecord{GatewayTerms: f.NextGatewayTerms(id, records[id].GatewayTerms, active, record)}
		if got, term := f.Gateway(e, true, record), records[id].GatewayTerms[egress4]; got != want || term != wantTerm {
			t.Errorf("%s: gateway %q, term %d; want %q, %d", what, got, term, want, wantTerm)
		}
	}
	active := []netip.Addr{egress4}
	step("before the election", "a", nil, 0, "")
	step("b is elected", "b", active, 1, "b")
	step("b stays active", "b", active, 1, "b")
	step("b restarts", "b", nil, 1, "b")
	step("a takes over", "a", active, 2, "a")
	step("b returns", "b", nil, 0, "a")
	records["b"] = records["a"] // b was elected before a's record arrived
	step("b sees the tie", "b", active, 3, "b")
	if got := f.Gateway(e, false, record); got != "" {
		t.Errorf("gateway %q for a family without an address", got)
	}
	f.EgressIPs = nil
	step("the egress IP is removed", "b", active, 0, "a")
}
