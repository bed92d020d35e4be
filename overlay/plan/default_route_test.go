package plan

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestEgressIPKeepsTheDefaultRoute(t *testing.T) {
	network := func(name string) Network {
		return Network{Network: overlay.Network{NetworkSpec: overlay.NetworkSpec{Name: name}}}
	}
	shop := network("shop")
	shop.EgressIPs = []EgressIP{{EgressIP: overlay.EgressIP{EgressIPSpec: overlay.EgressIPSpec{Tags: []string{"billing"}}}}}
	v := View{Networks: map[overlay.NetworkID]Network{"shop": shop, "monitoring": network("monitoring")}}

	for name, tc := range map[string]struct {
		tag      string
		priority int // in monitoring
		want     overlay.NetworkID
	}{
		"selected":          {"billing", 0, "shop"},
		"not selected":      {"web", 0, "monitoring"},
		"explicit priority": {"billing", 1, "monitoring"},
	} {
		ips := []netip.Addr{netip.MustParseAddr("10.0.0.2")}
		eps := []*Endpoint{
			{Network: "monitoring", IPs: ips, Priority: tc.priority},
			{Network: "shop", IPs: ips, AttachedTags: []string{tc.tag}},
		}
		rankWorkload(v, eps)
		if first := eps[0]; first.Network != tc.want || !first.isDefault[0] {
			t.Errorf("%s: the default route is in %s, want %s", name, first.Network, tc.want)
		}
	}
}
