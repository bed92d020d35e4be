package datapath

import (
	"net/netip"
	"testing"
)

func TestOnlyAdds(t *testing.T) {
	ports := func(proto string, weights ...int) PublishedPorts {
		return PublishedPorts{Services: PortForwards{Ports: []PortForward{{Proto: proto, Port: 80, To: backendsWithWeights(weights...)}}}}
	}
	snat := PortForwards{Sources: []SNAT{{Backend: netip.MustParseAddr("10.64.0.2"), Source: netip.MustParseAddr("10.64.0.1")}}}
	for name, c := range map[string]struct {
		was, now PublishedPorts
		want     bool
	}{
		"TCP port added":            {PublishedPorts{}, ports("tcp", 1), true},
		"UDP port added":            {PublishedPorts{}, ports("udp", 1), false},
		"backend added":             {ports("tcp", 1), ports("tcp", 1, 1), true},
		"backend removed":           {ports("tcp", 1, 1), ports("tcp", 1), false},
		"default route moved away":  {PublishedPorts{}, PublishedPorts{Workloads: snat}, false},
		"default route returned":    {PublishedPorts{Workloads: snat}, PublishedPorts{}, true},
		"remote backend's SNAT":     {PublishedPorts{}, PublishedPorts{Services: snat}, true},
		"weight changed":            {ports("udp", 1, 1), ports("udp", 1, 2), true},
		"unchanged, as in a repair": {ports("udp", 1), ports("udp", 1), false},
	} {
		if got := c.now.OnlyAdds(c.was); got != c.want {
			t.Errorf("%s: OnlyAdds = %v", name, got)
		}
	}
}
