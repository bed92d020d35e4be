// Package datapath holds values that describe kernel objects, wanted and seen, and the
// ordered difference between two such descriptions.
//
// It is pure: the kernel itself is in datapath/kernel. A Config is the whole wanted state of
// one node; setting the same Config twice changes nothing.
package datapath

import (
	"net"
)

// MAC is an Ethernet address.
type MAC [6]byte

func (m MAC) String() string               { return net.HardwareAddr(m[:]).String() }
func (m MAC) MarshalText() ([]byte, error) { return []byte(m.String()), nil }

// NS names a network namespace. The zero value is the one that the daemon runs in: the
// host's, which holds the underlay.
type NS struct {
	Path  string // such as /run/netns/heddle-4f1c… or /proc/812/ns/net
	Inode uint64 // the inode it must have, for a namespace that others made; 0 where heddle made it
}

// Owner is what an object is there for: a network's or an endpoint's ID. It is in the
// object's mark in the kernel ("heddle:OWNER"), and errors are reported by it.
type Owner string

// Config is everything wanted from the kernel. Order means nothing; keys are unique.
type Config struct {
	Namespaces     []Namespace
	Links          []Link
	SourceGuards   []SourceGuard
	Addresses      []Address
	Neighbors      []Neighbor
	FDB            []FDBEntry
	Routes         []Route
	Rules          []Rule
	WGPeers        []WGPeer
	Filters        []Filter
	Egress         Egress
	PublishedPorts []PublishedPorts // the host's last
	// Balancers are for package balance: no State has them, and Diff leaves them alone.
	Balancers []Balancer
}
