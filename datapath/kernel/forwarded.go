package kernel

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath/linux/conntrack"
)

// ForwardedConnections returns the client of each open TCP connection to one of the floating IPs, or to
// a port that the host forwards into one of the uplink prefixes.
func (k *Kernel) ForwardedConnections(floating []netip.Addr, uplinks []netip.Prefix) ([]netip.Addr, error) {
	isUplink := func(a netip.Addr) bool {
		return slices.ContainsFunc(uplinks, func(p netip.Prefix) bool { return p.Contains(a) })
	}
	return conntrack.OpenClients(func(f conntrack.Flow) bool {
		if isUplink(f.Source.Addr()) {
			return false // from a local workload, which stops with the host
		}
		isPublished := isUplink(f.Backend.Addr()) && !isUplink(f.Frontend.Addr)
		return isPublished || slices.Contains(floating, f.Frontend.Addr)
	})
}
