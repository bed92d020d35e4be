package advertise

import (
	"net/netip"

	"github.com/heddle-net/heddle/overlay/agent/store"
)

// Follow returns addrs, updated for the host's current addresses. An address that is gone is
// replaced by the first one of its family on the same interface, or else by the host's only address
// of that family. The latter never moves a node to or from a virtual interface: while a VPN is down,
// its traffic must not leave through the NIC instead.
func Follow(addrs store.Addresses, host []Candidate) store.Addresses {
	// Behind NAT, the advertised address belongs to the NAT device.
	if previous := addrs.Underlay; previous.IsValid() {
		addrs.Underlay = followOne(host, previous, &addrs.DataLink, &addrs.DataLinkVirtual)
		if addrs.DataPath == previous {
			addrs.DataPath = addrs.Underlay
		}
		if addrs.Listen == previous {
			addrs.Listen = addrs.Underlay
		}
		return addrs
	}

	previous := addrs.Advertise
	addrs.Advertise = followOne(host, addrs.Advertise, &addrs.Link, &addrs.LinkVirtual)
	addrs.DataPath = followOne(host, addrs.DataPath, &addrs.DataLink, &addrs.DataLinkVirtual)
	if addrs.Listen == previous {
		addrs.Listen = addrs.Advertise
	}
	return addrs
}

// followOne returns addr, or its successor if the host has lost it. link and virtual describe the
// interface that addr was on, and are updated.
func followOne(host []Candidate, addr netip.Addr, link *string, virtual *bool) netip.Addr {
	c, ok := find(host, addr)
	if !ok {
		c, ok = successor(ofFamily(host, addr.Is6()), *link, *virtual)
	}
	if !ok {
		return addr
	}
	*link, *virtual = c.Link, c.Virtual
	return c.Addr
}

// successor returns the candidate that replaces an address that link has lost.
func successor(all []Candidate, link string, virtual bool) (c Candidate, ok bool) {
	if sameLink := onLink(all, link); len(sameLink) > 0 {
		return sameLink[0], true
	}
	if physical := nonVirtual(all); len(physical) == 1 && !virtual {
		return physical[0], true
	}
	return c, false
}
