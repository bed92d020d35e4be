package datapath

import (
	"fmt"
	"net/netip"
	"slices"
)

// Allowlist is the VTEP allowlist of an underlay. A VXLAN packet to Port with a VNI of at least MinVNI
// is accepted, untracked, if its outer source and VNI are in Allowed; otherwise it is dropped and
// counted. Packets with a lower VNI are not filtered. MinVNI is a power of two.
type Allowlist struct {
	NS      NS // the host namespace, or one that heddle created
	Owner   Owner
	Port    uint16
	MinVNI  uint32
	Allowed []Allow
}

func (f Allowlist) At() LinkKey   { return LinkKey{NS: f.NS} }
func (f Allowlist) For() Owner    { return f.Owner }
func (Allowlist) Kind() TableKind { return TableKind{"VTEP allowlist", "filter", BeforeLinks} }

func (f Allowlist) equal(other Table) bool {
	o := other.(Allowlist)
	return f.Owner == o.Owner && f.Port == o.Port && f.MinVNI == o.MinVNI && slices.Equal(f.Allowed, o.Allowed)
}

// Allow is one member of the VTEP allowlist.
type Allow struct {
	Source netip.Addr
	VNI    uint32
}

func (a Allow) String() string { return fmt.Sprintf("%s vni %d", a.Source, a.VNI) }
