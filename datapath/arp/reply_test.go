package arp

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

func TestRepliesOnlyToRequestsForTheAddress(t *testing.T) {
	owner, requester := datapath.MAC{2, 5: 1}, datapath.MAC{2, 5: 2}
	for _, ip := range []netip.Addr{netip.MustParseAddr("192.0.2.50"), netip.MustParseAddr("2001:db8::50")} {
		announcement, _ := Announcement(ip, requester)
		others := [][]byte{announcement, Request(ip.Next(), ip.Prev(), requester)}
		for _, from := range []netip.Addr{{}, ip.Prev()} {
			reply := Reply(Request(ip, from, requester), ip, owner)
			if got, ok := Read(reply); !ok || got.IP != ip || got.MAC != owner {
				t.Errorf("request from %s for %s: got %+v", from, ip, got)
			}
			others = append(others, reply)
		}
		probe := Request(ip, netip.Addr{}, requester)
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
