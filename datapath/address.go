package datapath

import (
	"cmp"
	"fmt"
	"net/netip"
)

// Address is an IP address on a link. Duplicate address detection is disabled, because leases rule
// out duplicates. Key: (NS, Link, Prefix).
type Address struct {
	NS     NS
	Link   string
	Prefix netip.Prefix
	Owner  Owner
}

// Key returns the address's key.
func (a Address) Key() AddressKey { return AddressKey{a.NS, a.Link, a.Prefix} }

// At returns the key of its link.
func (a Address) At() LinkKey { return LinkKey{a.NS, a.Link} }

// For returns the owner.
func (a Address) For() Owner      { return a.Owner }
func (Address) object() string    { return "address" }
func (a Address) text() string    { return fmt.Sprintf("%s/%s %s", a.NS, a.Link, a.Prefix) }
func (a Address) line() string    { return "address " + a.text() }
func (Address) same(Address) bool { return true }

// AddressKey is the key of an address.
type AddressKey struct {
	NS     NS
	Link   string
	Prefix netip.Prefix
}

// SetAddress adds an address.
type SetAddress struct{ Address }

func (o SetAddress) String() string { return "set address " + o.text() }

func (o SetAddress) apply(s *State) { s.Addresses[o.Key()] = o.Address }

func (o SetAddress) describeObserved(s *State) string {
	_, exists := s.Addresses[o.Key()]
	return describeRow(exists, true, "")
}

// DelAddress removes an address.
type DelAddress struct{ Address }

func (o DelAddress) String() string { return "delete address " + o.text() }

func (o DelAddress) apply(s *State) {
	_, existed := s.Addresses[o.Key()]
	delete(s.Addresses, o.Key())
	if !existed || o.Prefix.Addr().Is6() {
		return
	}

	// The kernel flushes a link's IPv4 neighbors and routes with its last IPv4 address.
	for k := range s.Addresses {
		if k.NS == o.NS && k.Link == o.Link && k.Prefix.Addr().Is4() {
			return
		}
	}
	s.dropNeighbors(LinkKey{o.NS, o.Link}, true)
	s.dropRoutes(LinkKey{o.NS, o.Link}, true)
}

func (DelAddress) describeObserved(*State) string { return notWanted }

// addAddresses adds the missing addresses, after the removals that must come first.
func (d *differ) addAddresses() {
	d.delAddressesFirst()
	for _, a := range d.want.Addresses {
		if _, ok := d.have.Addresses[a.Key()]; !ok || d.isNewLink(a.At()) {
			d.emit(SetAddress{a})
		}
	}
}

// delAddressesFirst removes the stale addresses of surviving links that cannot wait until the end.
// There are two cases. An IPv6 address that is desired with another prefix length must go first,
// because a link can have it only once. So must the IPv4 addresses of a link that keeps none of
// them, because the kernel flushes the link's IPv4 neighbours with the last one.
func (d *differ) delAddressesFirst() {
	unwanted := stale(d.have.Addresses, d.want.Addresses, Address.Key, compareAddresses)
	if len(unwanted) == 0 {
		return
	}

	type slot struct {
		link LinkKey
		ip   netip.Addr // zero: any IPv4 address
	}
	wanted := map[slot]bool{}
	for _, a := range d.want.Addresses {
		link := a.At()
		wanted[slot{link, a.Prefix.Addr()}] = true
		wanted[slot{link: link}] = wanted[slot{link: link}] || a.Prefix.Addr().Is4()
	}

	for _, a := range unwanted {
		link := a.At()
		switch {
		case !d.survives(link):
		case a.Prefix.Addr().Is4() && !wanted[slot{link: link}]:
			d.flushed[link] = true
			d.emit(DelAddress{a})
		case a.Prefix.Addr().Is6() && wanted[slot{link, a.Prefix.Addr()}]:
			d.emit(DelAddress{a})
		default:
			d.oldAddresses = append(d.oldAddresses, a)
		}
	}
}

func (d *differ) delAddresses() {
	for _, a := range d.oldAddresses {
		d.emit(DelAddress{a})
	}
}

func compareAddresses(a, b AddressKey) int {
	return cmp.Or(compareLinks(LinkKey{a.NS, a.Link}, LinkKey{b.NS, b.Link}),
		a.Prefix.Addr().Compare(b.Prefix.Addr()), cmp.Compare(a.Prefix.Bits(), b.Prefix.Bits()))
}

// AddressEvent reports that an address was added or removed.
type AddressEvent struct {
	Address
	Gone bool
}

func (n AddressEvent) Key() any { return n.Address.Key() }

func (n AddressEvent) matches(b *indexedState) bool {
	_, exists := b.Addresses[n.Address.Key()]
	return exists != n.Gone || !exists && !b.ownsNamespace(n.NS)
}
