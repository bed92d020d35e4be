package datapath

import (
	"cmp"
	"fmt"
	"net/netip"
)

// Neighbor is a permanent neighbour entry. Key: (NS, Link, IP).
type Neighbor struct {
	NS    NS
	Link  string
	IP    netip.Addr
	MAC   MAC
	Owner Owner
	// Movable marks an address that moves between workloads on its own. Other workloads may have just
	// resolved it, so it is announced even when the entry is new.
	Movable bool
}

// Key returns the entry's key.
func (n Neighbor) Key() NeighborKey { return NeighborKey{n.NS, n.Link, n.IP} }

// At returns the key of its link.
func (n Neighbor) At() LinkKey { return LinkKey{n.NS, n.Link} }

// For returns the owner.
func (n Neighbor) For() Owner   { return n.Owner }
func (Neighbor) object() string { return "neighbor" }
func (n Neighbor) text() string {
	return fmt.Sprintf("%s/%s %s %s", n.NS, n.Link, n.IP, n.MAC)
}
func (n Neighbor) line() string         { return "neighbor " + n.text() }
func (n Neighbor) same(o Neighbor) bool { return n.MAC == o.MAC }

// NeighborKey is the key of a neighbour entry.
type NeighborKey struct {
	NS   NS
	Link string
	IP   netip.Addr
}

// SetNeighbor adds or replaces a neighbour entry.
type SetNeighbor struct{ Neighbor }

func (o SetNeighbor) String() string { return "set neighbor " + o.text() }

func (o SetNeighbor) apply(s *State) {
	s.Neighbors[o.Key()] = o.Neighbor
	delete(s.LastMAC, o.Key())
}

func (o SetNeighbor) describeObserved(s *State) string {
	n, exists := s.Neighbors[o.Key()]
	return describeRow(exists, n.same(o.Neighbor), n.MAC.String())
}

// DelNeighbor removes a neighbour entry.
type DelNeighbor struct{ Neighbor }

func (o DelNeighbor) String() string {
	return fmt.Sprintf("delete neighbor %s/%s %s", o.NS, o.Link, o.IP)
}

func (o DelNeighbor) apply(s *State)               { s.dropNeighbor(o.Key()) }
func (DelNeighbor) describeObserved(*State) string { return notWanted }

// Announce advertises the entry's MAC to the workloads on its bridge, by gratuitous ARP (RFC 5227,
// section 3) or an unsolicited neighbour advertisement (RFC 4861, section 7.2.6).
type Announce struct{ Neighbor }

func (o Announce) String() string               { return "announce " + o.text() }
func (Announce) apply(*State)                   {}
func (Announce) describeObserved(*State) string { return "" }

func (d *differ) addNeighbors() {
	for _, n := range d.want.Neighbors {
		have, ok := d.have.Neighbors[n.Key()]
		if ok && have.same(n) && !d.neighborGone(n) {
			continue
		}
		d.emit(SetNeighbor{n})

		lastMAC, known := have.MAC, ok
		if !known {
			lastMAC, known = d.have.LastMAC[n.Key()]
		}
		mayBeCached := n.Movable || d.have.Inherited[n.NS]
		if known && lastMAC != n.MAC || !known && mayBeCached {
			d.changed = append(d.changed, n)
		}
	}
}

func (d *differ) delNeighbors() {
	for _, n := range stale(d.have.Neighbors, d.want.Neighbors, Neighbor.Key, compareNeighbors) {
		if d.survives(n.At()) && !d.neighborGone(n) {
			d.emit(DelNeighbor{n})
		}
	}
}

// announce advertises the addresses whose MAC has changed.
func (d *differ) announce() {
	for _, n := range d.changed {
		d.emit(Announce{n})
	}
}

// neighborGone reports whether a change to its link flushes the entry.
func (d *differ) neighborGone(n Neighbor) bool {
	link := n.At()
	return d.isNewLink(link) || d.macChanged[link] || n.IP.Is4() && d.flushed[link]
}

func compareNeighbors(a, b NeighborKey) int {
	return cmp.Or(compareLinks(LinkKey{a.NS, a.Link}, LinkKey{b.NS, b.Link}), a.IP.Compare(b.IP))
}

// NeighborEvent reports a change to a permanent neighbour entry. An entry that is no longer
// permanent counts as Gone.
type NeighborEvent struct {
	Neighbor
	Gone bool
}

func (n NeighborEvent) Key() any { return n.Neighbor.Key() }

func (n NeighborEvent) matches(b *indexedState) bool {
	have, exists := b.Neighbors[n.Neighbor.Key()]
	if n.Gone {
		return !exists
	}
	if !exists {
		return !b.ownsNamespace(n.NS)
	}
	return have.MAC == n.MAC
}

// dropNeighbors removes the entries that the kernel flushes when a link's MAC changes or, with
// only4, when its last IPv4 address is removed.
func (s *State) dropNeighbors(l LinkKey, only4 bool) {
	for k := range s.Neighbors {
		if k.NS == l.NS && k.Link == l.Name && (!only4 || k.IP.Is4()) {
			s.dropNeighbor(k)
		}
	}
}

// dropNeighbor removes an entry, and remembers its MAC.
func (s *State) dropNeighbor(k NeighborKey) {
	if n, exists := s.Neighbors[k]; exists {
		s.LastMAC[k] = n.MAC
		delete(s.Neighbors, k)
	}
}
