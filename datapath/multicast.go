package datapath

// Multicast configures the filter for the multicast and broadcast frames that a namespace's bridge
// floods to other nodes. The zero value means that it floods none.
type Multicast struct {
	Device string // the VXLAN device
	Rate   uint32 // frames per second that each port may send to other nodes
}

// IsOn reports whether frames are flooded to other nodes.
func (m Multicast) IsOn() bool { return m.Rate != 0 }
