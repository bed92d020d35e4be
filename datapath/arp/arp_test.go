package arp

import (
	"net/netip"
	"slices"
	"testing"

	"golang.org/x/net/bpf"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/sockfilter"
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

func TestFilters(t *testing.T) {
	accepts := func(p sockfilter.Program, frame []byte) bool {
		vm, err := bpf.NewVM(p)
		if err != nil {
			t.Fatal(err)
		}
		n, err := vm.Run(frame)
		return err == nil && n >= len(frame)
	}
	mac, v4, v6 := datapath.MAC{2, 5: 1}, netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("fd00::1")
	advertised, _ := Announcement(v6, mac)
	echo, udp := slices.Clone(advertised), slices.Clone(advertised)
	echo[54], udp[20] = 128, 17
	for name, tt := range map[string]struct {
		frame            []byte
		filter, neighbor bool
	}{
		"ARP request":            {Request(v4, v4.Next(), mac), true, false},
		"neighbor solicitation":  {Request(v6, v6.Next(), mac), false, true},
		"neighbor advertisement": {advertised, true, true},
		"echo request":           {echo, false, false},
		"UDP":                    {udp, false, false},
	} {
		if a, b := accepts(Filter, tt.frame), accepts(NeighborFilter, tt.frame); a != tt.filter || b != tt.neighbor {
			t.Errorf("%s: accepted by Filter = %v, by NeighborFilter = %v", name, a, b)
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
