package overlay

import (
	"maps"
	"strings"
	"testing"
)

func TestDockerOptionNames(t *testing.T) {
	for _, tt := range []struct {
		driver    string
		has, want map[string]string
	}{
		{DriverBridge, nil, nil},
		{DriverOverlay, map[string]string{"com.docker.network.bridge.name": "br0"}, map[string]string{"com.docker.network.bridge.name": "br0"}},
		{DriverBridge, map[string]string{"mtu": "1400"}, map[string]string{"mtu": "1400"}},
		{DriverBridge, map[string]string{"com.docker.network.driver.mtu": "1400", "com.docker.network.bridge.enable_icc": "false"}, map[string]string{"mtu": "1400", "icc": "false"}},
		{DriverBridge, map[string]string{"com.docker.network.driver.mtu": "1400", "mtu": "1300"}, map[string]string{"mtu": "1300"}},
		{DriverBridge, map[string]string{"com.docker.network.bridge.icy": "1"}, map[string]string{"com.docker.network.bridge.icy": "1"}},
	} {
		if got := Plain(tt.driver, tt.has); !maps.Equal(got, tt.want) {
			t.Errorf("Plain(%v) = %v, want %v", tt.has, got, tt.want)
		}
	}
}

func TestDriverOptions(t *testing.T) {
	for _, tt := range []struct {
		driver, option, value string
		wantErr               string // expected in the error; empty if valid
	}{
		{DriverOverlay, "mtu", "1400", ""},
		{DriverOverlay, "icc", "false", "the overlay driver supports encrypted, mtu, multicast and multicast-rate"},
		{DriverBridge, "mtu", "1400", ""},
		{DriverBridge, "mtu", "100", "between 1280 and"},
		{DriverBridge, "icc", "false", ""},
		{DriverBridge, "icc", "no", "use true or false"},
		{DriverBridge, "parent", "eth0", "supports binding, host_ipv4"},
		{DriverBridge, "masquerade", "false", "-o mode=l3"},
		{DriverBridge, "host_ipv4", "192.0.2.1", ""},
		{DriverBridge, "host_ipv6", "192.0.2.1", "matching family"},
		{DriverIPvlan, "mode", "l3s", ""},
		{DriverHost, "mtu", "1400", "only a name and labels"},
		{DriverNone, "icc", "true", "only a name and labels"},
		{DriverMacvlan, "parent", "eth0.10", ""},
		{DriverMacvlan, "parent", "an eth", "use an interface name"},
		{DriverMacvlan, "parent", "a-link-too-long-", "parent=\"a-link-too-long-\": it has 16 characters"},
		{DriverMacvlan, "parent", "enp0s31f6np0.100", "ip link add link enp0s31f6np0 name vlan100 up type vlan id 100"},
		{DriverBridge, "name", "a-bridge-too-long", "option name="},
		{DriverMacvlan, "mode", "passthru", ""},
		{DriverMacvlan, "mode", "l2", "bridge, private, vepa or passthru"},
		{DriverMacvlan, "icc", "false", "supports mode, mtu and parent"},
		{"weave", "parent", "eth0", ""}, // a plugin validates its own options
		{"we/ave", "parent", "eth0", "use -d overlay, bridge, macvlan"},
		{"heddle", "parent", "eth0", "use -d overlay, bridge, macvlan"},
	} {
		s := NetworkSpec{Name: "net", Driver: tt.driver, Options: map[string]string{tt.option: tt.value}}
		s.IPv4 = !s.HasNoLinks()
		if err := s.Validate(); (err == nil) != (tt.wantErr == "") || err != nil && !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("%s with %s=%s: %v, want %q", tt.driver, tt.option, tt.value, err, tt.wantErr)
		}
	}
}

func TestNewNetworks(t *testing.T) {
	source := map[string]string{"host_ipv4": "192.0.2.1"}
	for _, tt := range []struct {
		spec    NetworkSpec
		wantErr string
	}{
		{NetworkSpec{Name: "host", Driver: DriverBridge, IPv4: true}, "choose another name"},
		{NetworkSpec{Name: "none", Driver: DriverOverlay, IPv4: true}, "choose another name"},
		{NetworkSpec{Name: "none", Driver: DriverHost}, "choose another name"},
		{NetworkSpec{Name: "host", Driver: DriverHost}, ""},
		{NetworkSpec{Name: "heddle-wg", Driver: DriverOverlay, IPv4: true}, ""},
		{NetworkSpec{Name: "heddle-b1", Driver: DriverBridge, IPv4: true}, ""},
		{NetworkSpec{Name: "heddle", Driver: DriverOverlay, IPv4: true}, ""},
		{NetworkSpec{Name: "net", Driver: DriverBridge, IPv4: true, Options: source}, ""},
		{NetworkSpec{Name: "net", Driver: DriverBridge, IPv4: true, Options: source, Shared: true}, "addresses of one host"},
		{NetworkSpec{Name: "net", Driver: DriverBridge}, "neither IPv4 nor IPv6"},
	} {
		if err := tt.spec.ValidateNew(); (err == nil) != (tt.wantErr == "") || err != nil && !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("%+v: %v, want %q", tt.spec, err, tt.wantErr)
		}
	}
}
