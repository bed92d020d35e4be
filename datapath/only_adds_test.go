package datapath

import "testing"

func TestOnlyAdds(t *testing.T) {
	ports := func(proto string, weights ...int) PublishedPorts {
		return PublishedPorts{Services: PortForwards{Ports: []PortForward{{Proto: proto, Port: 80, To: backendsWithWeights(weights...)}}}}
	}
	for name, c := range map[string]struct {
		was, now PublishedPorts
		want     bool
	}{
		"TCP port added":            {PublishedPorts{}, ports("tcp", 1), true},
		"UDP port added":            {PublishedPorts{}, ports("udp", 1), false},
		"backend added":             {ports("tcp", 1), ports("tcp", 1, 1), true},
		"backend removed":           {ports("tcp", 1, 1), ports("tcp", 1), false},
		"weight changed":            {ports("udp", 1, 1), ports("udp", 1, 2), true},
		"unchanged, as in a repair": {ports("udp", 1), ports("udp", 1), false},
	} {
		if got := c.now.OnlyAdds(c.was); got != c.want {
			t.Errorf("%s: OnlyAdds = %v", name, got)
		}
	}
}
