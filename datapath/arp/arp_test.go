package arp

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

// An announcement round-trips, and a probe does not claim its target address.
func TestFrames(t *testing.T) {
	mac := datapath.MAC{2, 0, 0, 0, 0, 1}
	for _, ip := range []netip.Addr{
		netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("fd00::1"),
	} {
		frame, _ := Announcement(ip, mac)
		if a, ok := Read(frame); !ok || a != (datapath.Announced{IP: ip, MAC: mac, Unsolicited: true}) {
			t.Errorf("%s was parsed as %+v, %v", ip, a, ok)
		}
		if a, _ := Read(Request(ip, netip.Addr{}, mac)); a.IP == ip {
			t.Errorf("a probe for %s was parsed as a claim", ip)
		}
	}
}

// FuzzRead checks that Read does not panic on any input.
func FuzzRead(f *testing.F) {
	for _, ip := range []string{"10.0.0.1", "fd00::1"} {
		frame, _ := Announcement(netip.MustParseAddr(ip), datapath.MAC{2})
		f.Add(frame)
	}
	f.Fuzz(func(_ *testing.T, b []byte) { Read(b) })
}
