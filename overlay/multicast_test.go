package overlay

import (
	"maps"
	"testing"
)

func TestMulticastOptions(t *testing.T) {
	const invalid = -1
	for _, c := range []struct {
		driver  string
		options map[string]string
		rate    int
	}{
		{DriverOverlay, nil, 0},
		{DriverOverlay, map[string]string{"multicast": ""}, DefaultMulticastRate},
		{DriverOverlay, map[string]string{"multicast": "1", "multicast-rate": "50"}, 50},
		{DriverOverlay, map[string]string{"multicast": "false"}, 0},
		{DriverOverlay, map[string]string{"multicast": "maybe"}, invalid},
		{DriverOverlay, map[string]string{"multicast-rate": "50"}, invalid},
		{DriverOverlay, map[string]string{"multicast": "true", "multicast-rate": "0"}, invalid},
		{DriverBridge, map[string]string{"multicast": "true"}, invalid},
	} {
		s := NetworkSpec{Name: "lan", Driver: c.driver, IPv4: true, Options: Plain(c.driver, c.options)}
		got := s.MulticastRate()
		if s.Validate() != nil {
			got = invalid
		}
		if got != c.rate {
			t.Errorf("%s %v: rate = %d, want %d (%v)", c.driver, c.options, got, c.rate, s.Validate())
		}
	}
}

// Recovery uses MulticastChange to adopt the settings that a node has cached.
func TestMulticastChange(t *testing.T) {
	var specs []NetworkSpec
	for _, options := range []map[string]string{nil, {"multicast": "true"}, {"multicast": "true", "multicast-rate": "5"}} {
		specs = append(specs, NetworkSpec{Driver: DriverOverlay, Options: options})
	}
	for _, from := range specs {
		for _, to := range specs {
			before := maps.Clone(from.Options)
			got, err := MulticastChange(from, to).Apply(from)
			if err != nil || got.MulticastRate() != to.MulticastRate() || !maps.Equal(from.Options, before) {
				t.Errorf("from %v to %v: got %v, %v", before, to.Options, got.Options, err)
			}
		}
	}
}
