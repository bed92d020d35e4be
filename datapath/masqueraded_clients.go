package datapath

import (
	"net/netip"
	"slices"
)

// MasqueradedClients checks the real addresses of those clients of published ports that the host
// masquerades, as Tailscale's rules do. A network's policy would take them for the host itself.
type MasqueradedClients struct {
	Owner   Owner
	Uplinks string       // name prefix of the uplinks' host ends
	Hosts   []netip.Addr // the addresses that SelectHost matches
	Filters []ClientFilter
}

// ClientFilter admits only some clients to a range of an uplink's ports. A client must pass all
// filters of its port.
type ClientFilter struct {
	Proto string
	At    netip.AddrPort // the first port, after the host's DNAT
	Count uint16
	From  []Selector // of addresses
}

// Equal reports whether two filters are the same.
func (f ClientFilter) Equal(o ClientFilter) bool {
	return f.Proto == o.Proto && f.At == o.At && f.Count == o.Count && slices.Equal(f.From, o.From)
}

func (MasqueradedClients) At() LinkKey  { return LinkKey{} }
func (m MasqueradedClients) For() Owner { return m.Owner }
func (MasqueradedClients) Kind() TableKind {
	return TableKind{"filter of masqueraded clients", "policy", BeforeLinks}
}
