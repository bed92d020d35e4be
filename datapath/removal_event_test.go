package datapath

import (
	"net/netip"
	"testing"
)

// Only the removal of heddle's own objects causes a read.
func TestRemovalEvents(t *testing.T) {
	ns, other := NS{Path: "/proc/1/ns/net", Inode: 1}, NS{Path: "/proc/2/ns/net", Inode: 2}
	prefix := netip.MustParsePrefix
	s := NewState()
	s.Apply(SetAddress{Address{NS: ns, Link: "eth0", Prefix: prefix("10.0.0.2/24")}})
	s.Apply(SetRoute{Route{NS: ns, Link: "eth0", Prefix: prefix("0.0.0.0/0"), Metric: 7}})
	s.Apply(SetRoute{Route{NS: ns, Link: "eth0", Prefix: prefix("0.0.0.0/0"), Metric: 8, Mark: 1}})
	for event, unexpected := range map[RemovalEvent]bool{
		{ns, RemovedAddress, prefix("10.0.0.2/24"), 0}:    true,
		{ns, RemovedAddress, prefix("10.0.0.3/24"), 0}:    false,
		{other, RemovedAddress, prefix("10.0.0.2/24"), 0}: false,
		{ns, RemovedSubnet, prefix("10.0.0.0/24"), 0}:     true,
		{ns, RemovedSubnet, prefix("10.0.1.0/24"), 0}:     false,
		{ns, RemovedRoute, prefix("0.0.0.0/0"), 7}:        true,
		{ns, RemovedRoute, prefix("0.0.0.0/0"), 0}:        false,
		{ns, RemovedRoute, prefix("0.0.0.0/0"), 8}:        false,
	} {
		if got := len(UnexpectedEvents(s, []Event{event})) > 0; got != unexpected {
			t.Errorf("%+v: unexpected = %v, want %v", event, got, unexpected)
		}
	}
}
