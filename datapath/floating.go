package datapath

import "net/netip"

// Floating is a floating address for which this host takes packets.
type Floating struct {
	Address netip.Addr
	Segment
	// Former is a host on the segment that gets the packets of TCP connections which this one does
	// not know; zero is none.
	Former netip.Addr
}

// Segment is how this host is on the network of a floating address.
type Segment struct {
	Link  string
	Index int32
	MAC   MAC
	Own   netip.Addr // of the link, in the floating address's family
}

// Responder speaks for one address on a segment, by ARP or neighbour discovery.
type Responder interface {
	// Probe asks whether another machine has the address.
	Probe() error
	// Announce tells all that this host has it.
	Announce() error
	// Rival is a machine that has claimed the address since the last call, if any has.
	Rival() (MAC, bool)
	Close()
}
