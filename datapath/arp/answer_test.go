package arp

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

func TestRepliesOnlyToRequestsForTheAddress(t *testing.T) {
	owner, asker := datapath.MAC{2, 5: 1}, datapath.MAC{2, 5: 2}
	for _, ip := range []netip.Addr{netip.MustParseAddr("192.0.2.50"), netip.MustParseAddr("2001:db8::50")} {
		told, _ := Tell(ip, asker)
		others := [][]byte{told, Ask(ip.Next(), ip.Prev(), asker)}
		for _, from := range []netip.Addr{{}, ip.Prev()} {
			answer := Answer(Ask(ip, from, asker), ip, owner)
			if got, ok := Read(answer); !ok || got.IP != ip || got.MAC != owner {
				t.Errorf("request from %s for %s: got %+v", from, ip, got)
			}
			others = append(others, answer)
		}
		probe := Ask(ip, netip.Addr{}, asker)
		for n := range probe {
			others = append(others, probe[:n:n])
		}
		for _, frame := range others {
			if Answer(frame, ip, owner) != nil {
				t.Errorf("unexpected reply to %x", frame)
			}
		}
	}
}
