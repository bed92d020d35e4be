package plan

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

func TestEgressIPPrecedence(t *testing.T) {
	addr := netip.MustParseAddr
	current := overlay.NodeRecord{Hello: overlay.Hello{Reads: map[string]overlay.Range{"level": {Max: overlay.Level}}}}
	v := View{
		Self: "self", Numbers: map[overlay.NodeID]uint32{"self": 1, "peer": 2, "outsider": 3},
		Nodes: map[overlay.NodeID]overlay.NodeRecord{"self": current, "peer": current, "outsider": current},
	}
	n := Network{Participants: []overlay.NodeID{"peer", "self"}}
	add := func(name, source, tag, to string, gateway overlay.NodeID) {
		e := EgressIP{Gateways: [2]overlay.NodeID{gateway, gateway}}
		e.Name, e.Number, e.Addresses = name, uint8(len(n.EgressIPs)+1), []netip.Addr{addr(source)}
		if tag != "" {
			e.Tags = []string{tag}
		}
		if to != "" {
			e.To = []netip.Prefix{netip.MustParsePrefix(to)}
		}
		n.EgressIPs = append(n.EgressIPs, e)
	}
	add("all", "192.0.2.1", "", "", "peer")
	add("partner", "192.0.2.2", "", "203.0.113.0/24", "outsider")
	add("tagged", "192.0.2.3", "billing", "", "self")
	add("tagged6", "2001:db8::3", "billing", "", "")
	billing, plain := addr("10.0.0.2"), addr("10.0.0.3")
	var c datapath.Config
	sources := addEgressIPs(&c, v, n, []Endpoint{
		{MAC: overlay.MAC{2}, IPs: []netip.Addr{billing}, Tags: []string{"billing"}},
		{MAC: overlay.MAC{4}, IPs: []netip.Addr{plain}},
	})
	if len(sources) != 1 || sources[0].Source != addr("192.0.2.3") {
		t.Errorf("the host translates %v, want only the egress IP that it is the gateway of", sources)
	}
	match := tables[datapath.EgressIPs](c)[0].Matcher()
	for _, tt := range []struct {
		from   netip.Addr
		to     string
		name   string
		action datapath.EgressAction
	}{
		{plain, "198.51.100.1", "all", datapath.EgressForward},
		{billing, "198.51.100.1", "tagged", datapath.EgressTranslate},
		{billing, "203.0.113.1", "partner", datapath.EgressDrop}, // its gateway is not a participant
		{plain, "2001:db8:1::1", "all", datapath.EgressReject},
		{billing, "2001:db8:1::1", "tagged6", datapath.EgressDrop},
		{billing, "169.254.1.1", "", 0},
	} {
		if r, _ := match(tt.from, addr(tt.to)); r.Name != tt.name || r.Action != tt.action {
			t.Errorf("%s to %s: got rule %+v, want %q with action %d", tt.from, tt.to, r, tt.name, tt.action)
		}
	}
}

// The rules drop the outbound traffic of a workload that they do not list.
func TestRevokedTagEndsEgress(t *testing.T) {
	var e EgressIP
	e.Name, e.Number, e.Tags = "partner", 1, []string{"billing"}
	var c datapath.Config
	addEgressIPs(&c, View{Self: "self"}, Network{EgressIPs: []EgressIP{e}}, []Endpoint{
		{MAC: overlay.MAC{2}, AttachedTags: []string{"billing"}},
		{MAC: overlay.MAC{4}, AttachedTags: []string{"billing", "web"}, Tags: []string{"billing"}},
		{MAC: overlay.MAC{6}, AttachedTags: []string{"web"}},
	})
	var listed []datapath.MAC
	for _, w := range tables[datapath.EgressIPs](c)[0].Workloads {
		listed = append(listed, w.MAC)
	}
	if want := []datapath.MAC{{4}, {6}}; !slices.Equal(listed, want) {
		t.Errorf("the rules list %v, want %v", listed, want)
	}
}
