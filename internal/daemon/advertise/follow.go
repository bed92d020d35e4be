package advertise

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay/agent/store"
)

// Follow returns at, updated for the host's current addresses. An address that is gone is replaced
// by the first one of its family on the same interface, or else by the host's only address of that
// family. The latter never moves a node to or from a virtual interface: while a VPN is down, its
// traffic must not leave through the NIC instead.
func Follow(at store.Addresses, host []Candidate) store.Addresses {
	current := func(a netip.Addr, link *string, virtual *bool) netip.Addr {
		c, ok := find(host, a)
		if !ok {
			if c, ok = successor(ofFamily(host, a.Is6()), *link, *virtual); !ok {
				return a
			}
		}
		*link, *virtual = c.Link, c.Virtual
		return c.Addr
	}
	if previous := at.Underlay; previous.IsValid() { // behind NAT, the advertised address belongs to the NAT device
		at.Underlay = current(previous, &at.DataLink, &at.DataLinkVirtual)
		if at.DataPath == previous {
			at.DataPath = at.Underlay
		}
		if at.Listen == previous {
			at.Listen = at.Underlay
		}
		return at
	}
	previous := at.Advertise
	at.Advertise = current(at.Advertise, &at.Link, &at.LinkVirtual)
	at.DataPath = current(at.DataPath, &at.DataLink, &at.DataLinkVirtual)
	if at.Listen == previous {
		at.Listen = at.Advertise
	}
	return at
}

// successor returns the candidate that replaces an address that link has lost. It modifies all.
func successor(all []Candidate, link string, virtual bool) (c Candidate, ok bool) {
	if i := slices.IndexFunc(all, func(c Candidate) bool { return c.Link == link }); i >= 0 {
		return all[i], true
	}
	if all = slices.DeleteFunc(all, func(c Candidate) bool { return c.Virtual }); len(all) == 1 && !virtual {
		return all[0], true
	}
	return c, false
}
