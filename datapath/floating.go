package datapath

import "net/netip"

// Floating is a floating IP for which this host accepts packets.
type Floating struct {
	Address netip.Addr
	Segment
	// Previous, if set, is the host on the segment to which packets of unknown TCP connections are
	// forwarded.
	Previous netip.Addr
}

// Segment describes this host's interface on the network of a floating IP.
type Segment struct {
	Link     string
	Index    int32
	MAC      MAC
	LinkAddr netip.Addr // the link's address in the floating IP's family
}

// Responder answers ARP or neighbour discovery for one address on a segment.
type Responder interface {
	// Probe sends a request to detect whether another machine has the address.
	Probe() error
	// Announce advertises that this host has the address.
	Announce() error
	// Conflict returns the MAC of a machine that has claimed the address since the last call, if any.
	Conflict() (MAC, bool)
	Close()
}
