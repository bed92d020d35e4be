// Package rejectroute adds and removes routes that reject traffic, in a container's namespace. Such
// routes belong to no interface, and the daemon treats them as the container's own.
package rejectroute

import "net/netip"

// Type is a route type. Its values are the kernel's RTN_ constants.
type Type uint8

// The types differ in the error that a sender gets.
const (
	Blackhole   Type = 6
	Unreachable Type = 7
	Prohibit    Type = 8
)

// Route rejects the traffic to a destination.
type Route struct {
	Type        Type
	Destination netip.Prefix
	Metric      uint32
}
