package datapath

import (
	"net/netip"
	"slices"
)

// Clients describes where the connections of a node's clients enter a network.
type Clients struct {
	NS      NS // the network's namespace
	Gateway MAC
	Ports   []ClientPort
	Uplink  ClientUplink // zero in an internal network
	// MayReturn has the addresses of former backends whose connections may continue: those that a policy
	// excludes, and virtual machines on their way to another node.
	MayReturn map[netip.Addr]bool
}

// ClientPort is the bridge port of a local endpoint.
type ClientPort struct {
	Link string
	MAC  MAC // of the endpoint
	IPs  []netip.Addr
	NS   NS
	// Opaque is set if the endpoint's sockets are in another kernel: a virtual machine's or a device's.
	Opaque bool
}

// ClientUplink is the veth pair through which the clients of published ports arrive.
type ClientUplink struct {
	Link, HostLink string
	MAC, HostMAC   MAC
	Pools          []netip.Prefix // contain its addresses
}

// FailedBackend is a backend whose clients would wait in vain.
type FailedBackend struct {
	IPs    []netip.Addr
	Silent bool     // no packet reaches it
	Spared []uint16 // its ports whose connections are left alone
}

// Equal reports whether two backends have the same addresses and have failed in the same way.
func (b FailedBackend) Equal(o FailedBackend) bool {
	return slices.Equal(b.IPs, o.IPs) && b.Silent == o.Silent && slices.Equal(b.Spared, o.Spared)
}

// Fate is what has become of the addresses of a workload that is gone.
type Fate uint8

const (
	Undecided Fate = iota // the workload may still have its sockets
	Vacant                // nothing can continue its connections
	Reused                // a kernel answers there, which knows whether it has them
)
