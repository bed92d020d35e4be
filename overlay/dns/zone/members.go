package zone

import (
	"iter"
	"net/netip"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// Self returns the ID of the node that the table belongs to.
func (t *Table) Self() overlay.NodeID { return t.self }

// Members returns the records of the endpoints in a network, starting with the local ones. Unlike
// DNS answers, it includes endpoints that are starting or detaching.
func (t *Table) Members(network overlay.NetworkID) iter.Seq[*overlay.Record] {
	return func(yield func(*overlay.Record) bool) {
		for e := range t.LocalIn(network) {
			if !yield(e.memberRecord(t.self)) {
				return
			}
		}

		for _, c := range t.zones[network].claims {
			isLiveRemote := !c.Record.Deleted && c.Record.Owner != t.self
			if isLiveRemote && !yield(&c.Record) {
				return
			}
		}
	}
}

// MemberAt returns the record of the endpoint that has an address and a MAC, or nil. It uses the
// DNS indexes, which lack remote endpoints that are detaching. A zero MAC matches any.
func (t *Table) MemberAt(network overlay.NetworkID, ip netip.Addr, mac overlay.MAC) *overlay.Record {
	anyMAC := mac == overlay.MAC{}
	if c := t.Client(network, ip); c != nil {
		for i, e := range c.Endpoints {
			if e.Network == network && (anyMAC || mac == e.NIC.MAC) {
				return c.Endpoints[i].memberRecord(t.self)
			}
		}
	}

	for r := range t.zones[network].recordsAt(ip) {
		if r.Owner != t.self && (anyMAC || mac == r.MAC) {
			return r
		}
	}
	return nil
}

// LocalIn returns the local endpoints in a network.
func (t *Table) LocalIn(network overlay.NetworkID) iter.Seq[*Endpoint] {
	return func(yield func(*Endpoint) bool) {
		for i := range t.local {
			if t.local[i].Network == network && !yield(&t.local[i]) {
				return
			}
		}
	}
}

// HasName reports whether a workload or a service has a name, which is in lower case.
func (z *Zone) HasName(name string) bool {
	for range z.recordsNamed(name) {
		return true
	}
	return z.hasService(strings.TrimPrefix(name, "tasks."))
}

// IsVIP reports whether ip is the virtual IP of one of the zone's services.
func (z *Zone) IsVIP(ip netip.Addr) bool {
	_, ok := z.serviceByVIP[ip]
	return ok
}

// memberRecord is like record, but adds the MAC address.
func (e *Endpoint) memberRecord(self overlay.NodeID) *overlay.Record {
	r := e.record(self)
	r.MAC = e.NIC.MAC
	return r
}
