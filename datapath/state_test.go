package datapath

import (
	"net/netip"
	"testing"
)

// Every network has its own uplink, so the entries of deleted ones must not be remembered.
func TestLastMACsOfDeletedUplinksAreDropped(t *testing.T) {
	ip := netip.MustParseAddr("10.0.0.2")
	uplink := Neighbor{Link: "hd-n1", IP: ip}
	bridge := Neighbor{NS: Namespace{Name: "n2"}.NS(), Link: "br0", IP: ip}
	cached, observed := NewState(), NewState()
	for _, n := range []Neighbor{uplink, bridge} {
		cached.Apply(SetNeighbor{n})
		cached.Apply(DelNeighbor{n})
	}
	observed.KeepUnreadable(cached)
	if _, kept := observed.LastMAC[bridge.Key()]; !kept || len(observed.LastMAC) != 1 {
		t.Errorf("remembered %v, want only the bridge's entry", observed.LastMAC)
	}
}
