package datapath

// Multicast is the filter for the multicast and broadcast frames that a namespace's bridge floods to
// other nodes.
type Multicast struct {
	NS     NS
	Owner  Owner
	Device string // the VXLAN device
	Rate   uint32 // frames per second that each port may send to other nodes
}

func (m Multicast) At() LinkKey   { return LinkKey{NS: m.NS} }
func (m Multicast) For() Owner    { return m.Owner }
func (Multicast) Kind() TableKind { return TableKind{"multicast filter", "namespace", BeforeLinks} }
