package arp

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

func TestRepliesOnlyToRequestsForTheAddress(t *testing.T) {
	owner, asker := datapath.MAC{2, 5: 1}, datapath.MAC{2, 5: 2}
	for _, ip := range []netip.Addr{netip.MustParseAddr("192.0.2.50"), netip.MustParseAddr("2001:db8::50")} {
		told, _ := Announcement(ip, asker)
		others := [][]byte{told, Request(ip.Next(), ip.Prev(), asker)}
		for _, from := range []netip.Addr{{}, ip.Prev()} {
			answer := Reply(Request(ip, from, asker), ip, owner)
			if got, ok := Read(answer); !ok || got.IP != ip || got.MAC != owner {
				t.Errorf("request from %s for %s: got %+v", from, ip, got)
			}
			others = append(others, answer)
		}
		probe := Request(ip, netip.Addr{}, asker)
		for n := range probe {
			others = append(others, probe[:n:n])
		}
		for _, frame := range others {
			if Reply(frame, ip, owner) != nil {
				t.Errorf("unexpected reply to %x", frame)
			}
		}
	}
}
