package plan

import "net/netip"

// UplinkPools returns the ranges of the addresses between a host and its networks.
func UplinkPools() []netip.Prefix { return []netip.Prefix{uplinkPool4, uplinkPool6} }
