package plan

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

// A network's namespace balances only while the network has both a local guest and a virtual IP.
func TestBalanceForGuests(t *testing.T) {
	vips := VIPSet{}.Update([]*services.Service{testService("100", testPorts, backend(2, ""))}).VIPs
	guest := datapath.GuestAddr{IP: netip.MustParseAddr("10.20.0.7"), MAC: datapath.MAC{2, 0, 0, 0, 0, 7}}
	for name, c := range map[string]struct {
		ns   datapath.NS
		vips []*datapath.VIP
		want bool
	}{
		"guest":     {datapath.VM("vm"), vips, true},
		"no VIP":    {datapath.VM("vm"), nil, false},
		"container": {datapath.NS{Path: "/run/netns/web"}, vips, false},
	} {
		config := datapath.Config{Namespaces: []datapath.Namespace{{Name: "blue", Owner: "blue"}}}
		config.PutTable(datapath.Gateway{NS: config.Namespaces[0].NS()})
		addGuestBalancers(&config, View{
			Networks: map[overlay.NetworkID]Network{"blue": {VIPs: c.vips}},
			Local:    []Endpoint{{Network: "blue", Namespace: c.ns, MAC: overlay.MAC(guest.MAC), IPs: []netip.Addr{guest.IP}}},
		})
		for what, got := range map[string]bool{
			"a guest":    tables[datapath.Gateway](config)[0].Guests.Addrs == datapath.ListOf(guest) && config.Namespaces[0].Forwards,
			"a balancer": len(config.Balancers) == 1 && config.Balancers[0].PerPacket && len(config.Balancers[0].VIPs()) > 0,
			"the VIP":    len(config.Addresses) == 1 && config.Addresses[0].Prefix.String() == "10.20.0.100/32",
		} {
			if got != c.want {
				t.Errorf("%s: the namespace has %s: %v, want %v", name, what, got, c.want)
			}
		}
	}
}
