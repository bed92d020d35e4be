package overlay

import (
	"crypto/ed25519"
	"net/netip"
)

// Lease allocates addresses of one network to one node. It is signed by the managers and never
// expires.
type Lease struct {
	V int `json:"v"`
	Place
	Network NetworkID         `json:"network"`
	Node    NodeID            `json:"node"`
	Key     ed25519.PublicKey `json:"nodeKey"`
	// Index is the Raft index of the last change. A lease with a higher index supersedes this one.
	Index  uint64         `json:"index"`
	Grants []GrantedRange `json:"grants"`
}

// GrantedRange is an inclusive range of addresses of one family, with the Raft index at which they
// were granted to the node.
type GrantedRange struct {
	First netip.Addr `json:"first"`
	Last  netip.Addr `json:"last"`
	Index uint64     `json:"index"`
}

// Has reports whether a is in the range.
func (g GrantedRange) Has(a netip.Addr) bool {
	return g.First.BitLen() == a.BitLen() && g.First.Compare(a) <= 0 && a.Compare(g.Last) <= 0
}

// Granted returns the Raft index at which the address was granted to the lease's node.
func (l Lease) Granted(a netip.Addr) (index uint64, ok bool) {
	for _, g := range l.Grants {
		if g.Has(a) {
			return g.Index, true
		}
	}
	return 0, false
}

// Release is a node's signed consent to return leased addresses to the managers. Before signing it,
// the node records on disk that the addresses are out of use, so that it never reuses them under
// these grants.
type Release struct {
	V int `json:"v"`
	Place
	Network NetworkID `json:"network"`
	Node    NodeID    `json:"node"`
	// Grants are subranges of the lease's grants, each with the index of its grant.
	Grants []GrantedRange `json:"grants"`
}

// Split divides grants into the parts outside and inside the released ranges. A range matches only
// grants with the same index, so it does not affect an address that was granted again later.
func Split(grants, released []GrantedRange) (outside, inside []GrantedRange) {
	for _, grant := range grants {
		remaining := []GrantedRange{grant}
		for _, r := range released {
			var next []GrantedRange
			for _, part := range remaining {
				kept, removed := part.cut(r)
				next = append(next, kept...)
				inside = append(inside, removed...)
			}
			remaining = next
		}
		outside = append(outside, remaining...)
	}
	return outside, inside
}

// cut divides g into the parts outside and inside r.
func (g GrantedRange) cut(r GrantedRange) (outside, inside []GrantedRange) {
	sameGrant := r.Index == g.Index && r.First.BitLen() == g.First.BitLen()
	disjoint := r.Last.Less(g.First) || g.Last.Less(r.First)
	if !sameGrant || disjoint {
		return []GrantedRange{g}, nil
	}

	overlap := g
	if g.First.Less(r.First) {
		overlap.First = r.First
		outside = append(outside, GrantedRange{First: g.First, Last: r.First.Prev(), Index: g.Index})
	}
	if r.Last.Less(g.Last) {
		overlap.Last = r.Last
		outside = append(outside, GrantedRange{First: r.Last.Next(), Last: g.Last, Index: g.Index})
	}
	return outside, []GrantedRange{overlap}
}

// ReleaseRequest is the managers' request that a node release unused addresses: those in Addrs, and
// Want more of each family. The node releases as many as it can.
type ReleaseRequest struct {
	Network NetworkID    `json:"network"`
	Addrs   []netip.Addr `json:"addrs,omitempty"`
	Want    int          `json:"want,omitempty"`
	// Move names the virtual machine that uses Addrs and must be detached to migrate to another
	// node.
	Move string `json:"move,omitempty"`
}

// ReleaseReply is the response to a ReleaseRequest. It has the signed Release, if any addresses
// were released, and the workloads that still use requested addresses.
type ReleaseReply struct {
	Release *Signed               `json:"release,omitempty"`
	InUse   map[netip.Addr]string `json:"inUse,omitempty"`
}

// isValid reports whether g is an ascending range of addresses of one family, without zones.
func (g GrantedRange) isValid() bool {
	oneFamily := g.First.IsValid() && g.First.BitLen() == g.Last.BitLen()
	hasZone := g.First.Zone() != "" || g.Last.Zone() != ""
	return oneFamily && !hasZone && !g.Last.Less(g.First)
}
