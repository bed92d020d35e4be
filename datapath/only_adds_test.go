package datapath

import "testing"

func TestOnlyAdds(t *testing.T) {
	ports := func(proto string, weights ...int) PublishedPorts {
		return PublishedPorts{Services: PortForwards{Ports: []PortForward{{Proto: proto, Port: 80, To: weighing(weights...)}}}}
	}
	partial := ports("tcp", 1)
	partial.Partial = true
	for name, c := range map[string]struct {
		was, now PublishedPorts
		want     bool
	}{
		"a port of TCP":  {PublishedPorts{}, ports("tcp", 1), true},
		"a port of UDP":  {PublishedPorts{}, ports("udp", 1), false},
		"a backend more": {ports("tcp", 1), ports("tcp", 1, 1), true},
		"a backend less": {ports("tcp", 1, 1), ports("tcp", 1), false},
		"another weight": {ports("udp", 1, 1), ports("udp", 1, 2), true},
		"a repair":       {ports("udp", 1), ports("udp", 1), false},
		"after a start":  {partial, ports("tcp", 1, 1), false},
	} {
		if got := c.now.OnlyAdds(c.was); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}
