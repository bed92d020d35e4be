// Package datapath describes the desired and observed state of kernel network objects, and computes
// the ordered operations that turn one into the other.
//
// It does no I/O; package datapath/kernel applies the operations. A Config is the complete desired
// state of one node, and applying it is idempotent.
package datapath

import (
	"net"
)

// MAC is an Ethernet address.
type MAC [6]byte

func (m MAC) String() string               { return net.HardwareAddr(m[:]).String() }
func (m MAC) MarshalText() ([]byte, error) { return []byte(m.String()), nil }

// NS identifies a network namespace. The zero value is the host namespace, in which the daemon runs
// and which holds the underlay.
type NS struct {
	Path  string // such as /run/netns/heddle-4f1c… or /proc/812/ns/net
	Inode uint64 // the expected inode; 0 for a namespace that heddle created
}

// Owner is the ID of the network or endpoint that an object belongs to. It is part of the object's
// ownership mark in the kernel ("heddle:OWNER"), and errors are reported per owner.
type Owner string

// Config is the complete desired kernel state. Keys are unique, and order is insignificant unless
// noted.
type Config struct {
	Namespaces   []Namespace
	Links        []Link
	SourceGuards []SourceGuard
	Addresses    []Address
	Neighbors    []Neighbor
	FDB          []FDBEntry
	Remote       []RemoteEntries // more FDB and neighbour entries, at most one item per namespace; see Flat
	Routes       []Route
	Rules        []Rule
	WGPeers      []WGPeer
	Tables       []Table // see Stage for their order
	Egress       Egress
	// Incomplete lists the networks in which Diff keeps the objects of some nodes' endpoints.
	Incomplete []IncompleteNetwork
	// Balancers is handled by package lb. It is not part of State, and Diff ignores it.
	Balancers []Balancer
}
