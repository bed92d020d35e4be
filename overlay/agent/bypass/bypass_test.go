package bypass

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestFind(t *testing.T) {
	addr := netip.MustParseAddr
	endpoint := func(network, ip string) Endpoint {
		n := overlay.Network{ID: overlay.NetworkID(network), NetworkSpec: overlay.NetworkSpec{Name: network}}
		return Endpoint{Workload: "invoices", Network: n, IPs: []netip.Addr{addr(ip)}}
	}
	enforce := &overlay.NetworkPolicy{Mode: overlay.PolicyEnforce}
	partner := []overlay.EgressIP{{Network: "shop", EgressIPSpec: overlay.EgressIPSpec{Name: "partner", Tags: []string{"billing"}}}}
	selected := func(shop, _ *Endpoint) { shop.Tags = []string{"billing"} }

	for name, tc := range map[string]struct {
		change       func(shop, monitoring *Endpoint)
		from4, from6 string
		want         string
	}{
		"not selected":            {func(_, _ *Endpoint) {}, "10.2.0.2", "", ""},
		"selected, own route":     {selected, "10.1.0.2", "fe80::1", ""},
		"selected, no route":      {selected, "", "", ""},
		"selected, other network": {selected, "10.2.0.2", "", "egress IP partner of network shop, because its outbound traffic leaves through network monitoring"},
		"selected, other driver":  {selected, "172.17.0.2", "", "another interface (172.17.0.2)"},
		"selected, other family":  {selected, "10.1.0.2", "fd00::2", "another interface (fd00::2)"},
		"policy":                  {func(s, _ *Endpoint) { s.Network.Policy = enforce }, "10.2.0.2", "", "the policy of network shop"},
		"policies in both":        {func(s, m *Endpoint) { s.Network.Policy, m.Network.Policy = enforce, enforce }, "10.2.0.2", "", ""},
		"internal with a policy":  {func(s, _ *Endpoint) { s.Network.Policy, s.Network.Internal = enforce, true }, "10.2.0.2", "", ""},
		"limit":                   {func(s, _ *Endpoint) { s.Limited = true }, "10.2.0.2", "", "the outbound limit"},
		"limits in both":          {func(s, m *Endpoint) { s.Limited, m.Limited = true, true }, "10.2.0.2", "", ""},
	} {
		shop, monitoring := endpoint("shop", "10.1.0.2"), endpoint("monitoring", "10.2.0.2")
		tc.change(&shop, &monitoring)
		got := Find([]Endpoint{shop, monitoring}, partner, func(_ overlay.EndpointID, to netip.Addr) netip.Addr {
			from, _ := netip.ParseAddr(map[bool]string{true: tc.from4, false: tc.from6}[to.Is4()])
			return from
		})
		if tc.want == "" && len(got) > 0 || tc.want != "" && (len(got) != 1 || !strings.Contains(got[0].Problem.String(), tc.want)) {
			t.Errorf("%s: got %+v, want %q", name, got, tc.want)
		}
	}
}
