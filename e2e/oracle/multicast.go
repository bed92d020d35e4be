//go:build linux

package oracle

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/e2e/cluster"
)

// floodMAC is the MAC of a VXLAN device's default destinations.
const floodMAC = "00:00:00:00:00:00"

// readMulticast finds the networks that carry multicast. It asks the daemon only if the kernel floods,
// so that other clusters do not pay for the request.
func (n *node) readMulticast(ctx context.Context) error {
	floods := false
	for _, ns := range n.namespaces {
		for _, f := range ns.FDB {
			floods = floods || f.MAC == floodMAC
		}
	}
	if n.multicast = map[string]bool{}; !floods {
		return nil
	}
	var all []cluster.Network
	err := cluster.Daemon(n.host).Get(ctx, "/v1/networks?stale=1", &all)
	for _, network := range all {
		n.multicast[namespaceOf(network.ID)] = network.Multicast
	}
	return err
}

// expectedMulticast returns the additional lines for a remote endpoint whose network carries multicast.
func (n *node) expectedMulticast(e cluster.Endpoint, vtep string) (lines []string) {
	ns := namespaceOf(e.NetworkID)
	if !n.multicast[ns] {
		return nil
	}
	// The address of a MAC that starts with fe is among those that entries ignores.
	if e.IPv6.IsValid() && !slices.ContainsFunc(infrastructure, func(p netip.Prefix) bool { return p.Contains(LinkLocal(e.MAC)) }) {
		lines = append(lines, fmt.Sprintf("%s: neighbour %s is %s", ns, LinkLocal(e.MAC), e.MAC))
	}
	return append(lines, fmt.Sprintf("%s: %s by vxlan0 to %s", ns, floodMAC, vtep))
}

// floodVTEP returns a default destination as entries shows it.
func (n *node) floodVTEP(dst string) string {
	for _, o := range n.known {
		if dst == n.vtepOf(o) || o.namespaces[wireguardNS].has(dst) {
			return n.vtepOf(o)
		}
	}
	return "n/a"
}

// LinkLocal returns the IPv6 link-local address that is derived from a valid MAC address.
func LinkLocal(mac string) netip.Addr {
	m, _ := net.ParseMAC(mac)
	return netip.AddrFrom16([16]byte{0xfe, 0x80, 8: m[0] ^ 2, m[1], m[2], 0xff, 0xfe, m[3], m[4], m[5]})
}
