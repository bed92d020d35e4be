package overlay

import (
	"net/netip"
	"strings"
	"testing"
)

func TestNetworkSpecOn(t *testing.T) {
	links := HostLinks{"lo": nil, "eth0": {netip.MustParsePrefix("192.0.2.7/24"), netip.MustParsePrefix("fe80::1/64"), netip.MustParsePrefix("2001:db8::7/64")}, "eth1": nil}
	for _, tt := range []struct {
		name, parent, mode string
		subnets            []string
		want               string // expected in the error, or the reserved address
	}{
		{"no such link", "eth9", "", nil, "use -o parent= with eth0 or eth1"},
		{"no such link for a VLAN", "eth9.10", "", nil, "interface eth9.10 for network"},
		{"a VLAN", "eth1.10", "", nil, ""},
		{"VLAN tag out of range", "eth1.4095", "", nil, "eth1.1 to eth1.4094"},
		{"VLAN tag with a leading zero", "eth1.010", "", nil, "eth1.1 to eth1.4094"},
		{"the loopback", "lo", "", nil, "use -o parent= with eth0 or eth1"},
		{"subnet missing", "eth0", "", nil, "add --subnet 192.0.2.0/24 --gateway ROUTER"},
		{"subnet given", "eth0", "", []string{"192.0.2.0/24"}, "192.0.2.7"},
		{"both families", "eth0", "", []string{"192.0.2.0/24", "2001:db8::/64"}, "2001:db8::7"},
		{"l3 mode", "eth0", "l3", nil, ""},
	} {
		s := NetworkSpec{Name: "lan", Driver: DriverIPvlan, IPv4: true, IPv6: len(tt.subnets) > 1, Options: map[string]string{"parent": tt.parent, "mode": tt.mode}}
		for _, p := range tt.subnets {
			s.Subnets = append(s.Subnets, Subnet{Prefix: netip.MustParsePrefix(p)})
		}
		got, err := s.On(links)
		result := ""
		if err != nil {
			result = err.Error()
		}
		for _, n := range got.Subnets {
			for _, a := range n.Aux {
				result += a.String() + " "
			}
		}
		if !strings.Contains(result, tt.want) || tt.want == "" && result != "" {
			t.Errorf("%s: %q, want %q", tt.name, result, tt.want)
		}
	}
}

func TestRouterRoutes(t *testing.T) {
	s := NetworkSpec{Driver: DriverIPvlan, Options: map[string]string{"parent": "eth0", "mode": "l3"}, Subnets: []Subnet{{Prefix: netip.MustParsePrefix("10.1.0.0/24")}, {Prefix: netip.MustParsePrefix("fd01::/64")}}}
	got := strings.Join(s.Ways(HostLinks{"eth0": {netip.MustParsePrefix("192.0.2.7/24")}}), "; ")
	if want := "ip route add 10.1.0.0/24 via 192.0.2.7; ip route add fd01::/64 via AN ADDRESS OF eth0"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
	s.Options["mode"] = "l2"
	if got := s.Ways(nil); got != nil {
		t.Errorf("l2 mode returned routes %q", got)
	}
}
