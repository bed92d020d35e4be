package containerengine

import "testing"

func TestNeedsReconnect(t *testing.T) {
	for name, tt := range map[string]struct {
		network, id   string
		running, want bool
	}{
		"former network":  {network: "app", id: "former", want: true},
		"running":         {network: "app", id: "former", running: true},
		"another name":    {network: "back", id: "former"},
		"another driver":  {network: "app", id: "bridge"},
		"current network": {network: "app", id: "current"},
		"never started":   {network: "app"},
	} {
		c := Container{Running: tt.running, Networks: []NetworkAttachment{{Network: tt.network, NetworkID: tt.id}}}
		if got := needsReconnect(c, Network{ID: "current", Name: "app"}, &fakeNode{}); got != tt.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
