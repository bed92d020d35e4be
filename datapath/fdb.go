package datapath

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
)

// FDBEntry is a static forwarding database entry. With a VTEP, one request writes it to both the
// VXLAN device (self, permanent) and its bridge (master, static). Without one, it maps the MAC to a
// local port (master, static). Key: (NS, Link, MAC).
//
// With the zero MAC, it is one of the VXLAN device's default destinations, each of which gets a copy of
// every flooded frame. It is then written only to the device, and its VTEP is part of the key.
type FDBEntry struct {
	NS    NS
	Link  string
	MAC   MAC
	VTEP  netip.Addr // zero for a local port
	Owner Owner
}

func (f FDBEntry) text() string {
	s := fmt.Sprintf("%s/%s %s", f.NS, f.Link, f.MAC)
	if f.VTEP.IsValid() {
		s += " dst " + f.VTEP.String()
	}
	return s
}

// Key returns the entry's key.
func (f FDBEntry) Key() FDBKey {
	key := FDBKey{NS: f.NS, Link: f.Link, MAC: f.MAC}
	if f.IsFlood() {
		key.VTEP = f.VTEP
	}
	return key
}

// IsFlood reports whether the entry is a default destination.
func (f FDBEntry) IsFlood() bool { return f.MAC == MAC{} && f.VTEP.IsValid() }

// At returns the key of its link.
func (f FDBEntry) At() LinkKey { return LinkKey{f.NS, f.Link} }

// For returns the owner.
func (f FDBEntry) For() Owner           { return f.Owner }
func (FDBEntry) object() string         { return "fdb" }
func (f FDBEntry) line() string         { return "fdb " + f.text() }
func (f FDBEntry) same(o FDBEntry) bool { return f.VTEP == o.VTEP }

// FDBKey is the key of an FDB entry.
type FDBKey struct {
	NS   NS
	Link string
	MAC  MAC
	VTEP netip.Addr // only of a default destination
}

// IncompleteVTEP is the VTEP of an FDB entry that is only partly present, and must be deleted
// before it is set again, or of default destinations that heddle would not write.
var IncompleteVTEP = netip.IPv4Unspecified()

// SetFDB adds or replaces an FDB entry.
type SetFDB struct{ FDBEntry }

func (o SetFDB) String() string { return "set fdb " + o.text() }

func (o SetFDB) apply(s *State) { s.FDB[o.Key()] = o.FDBEntry }

func (o SetFDB) describeObserved(s *State) string {
	f, exists := s.FDB[o.Key()]
	if f.VTEP == IncompleteVTEP {
		return "incomplete: only in the bridge or only in the device"
	}
	return describeRow(exists, f.same(o.FDBEntry), f.text())
}

// DelFDB removes an FDB entry.
type DelFDB struct{ FDBEntry }

func (o DelFDB) String() string { return "delete fdb " + o.text() }

func (o DelFDB) apply(s *State)               { delete(s.FDB, o.Key()) }
func (DelFDB) describeObserved(*State) string { return notWanted }

func (d *differ) addFDB() {
	for _, f := range d.want.FDB {
		have, ok := d.have.FDB[f.Key()]
		if !ok || d.isNewLink(f.At()) || d.moved[f.At()] {
			d.emit(SetFDB{f})
			continue
		}
		if have.same(f) {
			continue
		}

		if have.VTEP == IncompleteVTEP {
			d.emit(DelFDB{have})
		}
		d.emit(SetFDB{f})
	}
}

func (d *differ) delFDB() {
	for _, f := range stale(d.have.FDB, d.want.FDB, FDBEntry.Key, compareFDB) {
		if d.survives(f.At()) {
			d.emit(DelFDB{f})
		}
	}
}

func compareFDB(a, b FDBKey) int {
	return cmp.Or(compareLinks(LinkKey{a.NS, a.Link}, LinkKey{b.NS, b.Link}),
		slices.Compare(a.MAC[:], b.MAC[:]), a.VTEP.Compare(b.VTEP))
}

// FDBEvent reports a change to one half of an FDB entry: the one in the device (Self) or the one in
// the bridge.
type FDBEvent struct {
	FDBEntry
	Self bool
	Gone bool
}

func (n FDBEvent) Key() any {
	return struct {
		FDBKey
		self bool
	}{n.FDBEntry.Key(), n.Self}
}

func (n FDBEvent) matches(b *indexedState) bool {
	have, exists := b.FDB[n.FDBEntry.Key()]
	switch {
	case !exists:
		return n.Gone || !b.ownsNamespace(n.NS)
	case have.VTEP == IncompleteVTEP:
		return true // it will be set anyway
	case n.Self:
		return n.Gone != have.VTEP.IsValid() && have.VTEP == n.VTEP
	}
	return !n.Gone
}

// dropFDB removes the entries on a port. If the port has only left its bridge, the halves in the
// VXLAN device remain.
func (s *State) dropFDB(l LinkKey, leftBridge bool) {
	for k, f := range s.FDB {
		isOnPort := k.NS == l.NS && k.Link == l.Name
		if !isOnPort || leftBridge && f.IsFlood() {
			continue
		}
		if leftBridge && f.VTEP.IsValid() {
			f.VTEP = IncompleteVTEP
			s.FDB[k] = f
		} else {
			delete(s.FDB, k)
		}
	}
}
