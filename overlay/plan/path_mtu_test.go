package plan

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// A small path MTU lowers only the MTU of overlays without an explicit one. Below the minimum, their
// TCP segments are clamped instead.
func TestSmallPathMTU(t *testing.T) {
	fixed := map[string]string{"mtu": "1370"}
	for _, c := range []struct {
		name             string
		path             int
		spec             overlay.NetworkSpec
		mtu, tcp, tunnel int
	}{
		{"plain", 1492, overlay.NetworkSpec{}, 1442, 0, 1432},
		{"plain at the minimum", 1330, overlay.NetworkSpec{}, 1280, 0, 1350},
		{"plain below the minimum", 1280, overlay.NetworkSpec{}, 1280, 1230, 1350},
		{"encrypted", 1492, overlay.NetworkSpec{Encrypted: true}, 1362, 0, 1432},
		{"encrypted below the minimum", 1280, overlay.NetworkSpec{Encrypted: true}, 1280, 1146, 1350},
		{"explicit", 1280, overlay.NetworkSpec{Encrypted: true, Options: fixed}, 1370, 0, 1440},
	} {
		self := overlay.NodeRecord{MTU: c.path, LinkMTU: 1500, DataPath4: netip.MustParseAddr("192.0.2.1")}
		v := View{Self: "a", Nodes: map[overlay.NodeID]overlay.NodeRecord{"a": self}}
		n := Network{Network: overlay.Network{ID: "0123456789abcdef0123456789abcdef", NetworkSpec: c.spec}}
		n.Driver, n.Internal = overlay.DriverOverlay, true
		var config datapath.Config
		addOverlay(&config, v, n, nil)
		clamp, _ := datapath.TableIn[datapath.ClampMSS](&config, config.Namespaces[0].NS())
		mtu, tcp, tunnel := MTU(n, v), clamp.MTU, tunnelMTU(self, []Network{n})
		if mtu != c.mtu || tcp != c.tcp || tunnel != c.tunnel {
			t.Errorf("%s: the MTUs of the network, TCP and WireGuard are %d, %d and %d, want %d, %d and %d", c.name, mtu, tcp, tunnel, c.mtu, c.tcp, c.tunnel)
		}
		if bridge := (Network{Network: overlay.Network{NetworkSpec: overlay.NetworkSpec{Driver: overlay.DriverBridge}}}); MTU(bridge, v) != 1500 {
			t.Errorf("%s: a bridge network has an MTU of %d, want 1500", c.name, MTU(bridge, v))
		}
	}
}
