package ruleset

import (
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// Sources says to whom a remedy may open a port. With the zero value, it leaves that to the operator.
type Sources struct {
	Nodes []netip.Addr // the addresses of the other nodes
	// Public lists the ports whose peers may have any address, such as devices. They authenticate them.
	Public []uint16
}

const (
	// maxListedNodes keeps a remedy readable.
	maxListedNodes = 16
	// nodeSubnet stands for addresses that are unknown or too many. No tool accepts it unedited.
	nodeSubnet = "NODE_SUBNET"
)

// peerList is the peers of one IP version, as a firewall's commands take them.
type peerList struct {
	ipv6  bool
	addrs []string
}

// peers returns the nodes' addresses in the IP versions that a rule can match. If there are none, it
// returns a placeholder for the given version.
func (s Sources) peers(canMatch func(family byte) bool, fallback byte) (lists []peerList) {
	nodes := slices.Compact(slices.SortedFunc(slices.Values(s.Nodes), netip.Addr.Compare))
	for _, family := range []byte{unix.NFPROTO_IPV4, unix.NFPROTO_IPV6} {
		list := peerList{ipv6: family == unix.NFPROTO_IPV6}
		for _, a := range nodes {
			if a.IsValid() && a.Is6() == list.ipv6 {
				list.addrs = append(list.addrs, a.WithZone("").String())
			}
		}
		if len(list.addrs) > maxListedNodes {
			list.addrs = []string{nodeSubnet}
		}
		if len(list.addrs) > 0 && canMatch(family) {
			lists = append(lists, list)
		}
	}

	if len(lists) == 0 {
		return []peerList{{ipv6: fallback == unix.NFPROTO_IPV6, addrs: []string{nodeSubnet}}}
	}
	return lists
}

// isPublic reports whether a remedy may open the port to every address.
func (p Port) isPublic() bool { return slices.Contains(p.From.Public, p.Number) }
