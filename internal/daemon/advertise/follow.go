package advertise

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay/agent/store"
)

// Follow returns at, updated for the host's current addresses. An address that is gone is replaced
// by the first one of its family on the same interface, or else by the host's only address of that
// family.
func Follow(at store.Addresses, host []Candidate) store.Addresses {
	now := func(a netip.Addr, link *string) netip.Addr {
		if i := slices.IndexFunc(host, func(c Candidate) bool { return c.Addr == a }); i >= 0 {
			*link = host[i].Link
			return a
		}
		var same []Candidate
		for _, c := range host {
			if c.Addr.Is4() == a.Is4() {
				same = append(same, c)
			}
		}
		if i := slices.IndexFunc(same, func(c Candidate) bool { return c.Link == *link }); i >= 0 {
			return same[i].Addr
		}
		if len(same) == 1 {
			*link = same[0].Link
			return same[0].Addr
		}
		return a
	}
	if at.Underlay.IsValid() { // behind NAT, the advertised addresses belong to the NAT device
		at.Underlay = now(at.Underlay, &at.DataLink)
		return at
	}
	was := at.Advertise
	at.Advertise = now(at.Advertise, &at.Link)
	at.DataPath = now(at.DataPath, &at.DataLink)
	if at.Listen == was {
		at.Listen = at.Advertise
	}
	return at
}
