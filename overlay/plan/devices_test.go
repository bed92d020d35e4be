package plan

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// An expired device has no WireGuard peer, even before its endpoint is removed. The hub has no
// route in its main table, which would let devices bypass their ports.
func TestDeviceHub(t *testing.T) {
	v4, v6 := netip.MustParseAddr("10.70.0.3"), netip.MustParseAddr("fd70::3")
	parts := []*part{{local: []Endpoint{{ID: "workload"}}}}
	var c datapath.Config
	if addDevices(&c, View{}, parts); len(c.Namespaces)+len(c.Links) > 0 {
		t.Errorf("a node without devices has %+v", c)
	}
	parts[0].local = append(parts[0].local,
		Endpoint{
			ID: "valid", Namespace: DeviceNS("valid"), IPs: []netip.Addr{v6, v4},
			Device: Device{Key: overlay.WireGuardKey{1}, Number: 1},
		},
		Endpoint{
			ID: "expired", Namespace: DeviceNS("expired"), IPs: []netip.Addr{v4.Next()},
			Device: Device{Key: overlay.WireGuardKey{2}, Number: 2, Expired: true},
		})
	addDevices(&c, View{}, parts)
	want := datapath.WGPeer{
		NS: DevicesNS(), Link: datapath.DeviceLink, Key: datapath.PublicKey{1}, Owner: "valid", Address: v4, Address6: v6,
	}
	if len(c.WGPeers) != 1 || c.WGPeers[0] != want {
		t.Errorf("got peers %+v, want only %+v", c.WGPeers, want)
	}
	for _, r := range c.Routes {
		if r.NS == DevicesNS() && r.Mark == 0 {
			t.Errorf("the hub's main table has %+v", r)
		}
	}
}
