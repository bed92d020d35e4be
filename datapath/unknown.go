package datapath

import (
	"net/netip"
	"slices"
)

// AddrRange is an inclusive range of addresses of one family.
type AddrRange struct{ First, Last netip.Addr }

func (r AddrRange) has(a netip.Addr) bool { return r.First.Compare(a) <= 0 && a.Compare(r.Last) <= 0 }

// Unknown lists the participants of a network whose records this node lacks. That a Config omits one of
// their endpoints is no evidence of its removal, so the kernel keeps what it has (decision 67).
type Unknown []UnknownNode

// UnknownNode is what the cluster state and the failure detectors say about such a participant.
type UnknownNode struct {
	Addrs  []AddrRange // its lease
	Router MAC         // its own MAC in the network

	LacksVTEP bool // its node record is missing too, so only the kernel knows how to reach it
	Drained   bool // its backends get no new connections
	Failing   bool // its backends get new connections only if no known backend does
	// TagsChanged means that its tags may count for less than when the kernel's entries were written.
	TagsChanged bool
}

func (n UnknownNode) equal(o UnknownNode) bool {
	return slices.Equal(n.Addrs, o.Addrs) && n.Router == o.Router && n.LacksVTEP == o.LacksVTEP &&
		n.Drained == o.Drained && n.Failing == o.Failing && n.TagsChanged == o.TagsChanged
}

// serves reports whether the node's installed backends of a port still get new connections.
func (n *UnknownNode) serves(hasKnownBackend bool) bool {
	return !n.Drained && !(n.Failing && hasKnownBackend)
}

// keepsFlows reports whether the established flows of a port stay with the node's backends. A UDP flow has no
// end, so it leaves a failing node.
func (n *UnknownNode) keepsFlows(proto string, hasKnownBackend bool) bool {
	return proto != "udp" || !n.Failing || !hasKnownBackend
}

// Equal reports whether two lists are the same.
func (u Unknown) Equal(o Unknown) bool {
	return SameRows(u, o) || slices.EqualFunc(u, o, UnknownNode.equal)
}

// holderOf returns the node that has leased an address, or nil if the address is not unknown.
func (u Unknown) holderOf(a netip.Addr) *UnknownNode {
	for i := range u {
		if slices.ContainsFunc(u[i].Addrs, func(r AddrRange) bool { return r.has(a) }) {
			return &u[i]
		}
	}
	return nil
}

// index returns the equivalent of holderOf for many lookups.
func (u Unknown) index() func(netip.Addr) *UnknownNode {
	type grant struct {
		AddrRange
		holder *UnknownNode
	}
	var grants []grant
	for i := range u {
		for _, r := range u[i].Addrs {
			grants = append(grants, grant{r, &u[i]})
		}
	}
	slices.SortFunc(grants, func(a, b grant) int { return a.Last.Compare(b.Last) })

	return func(a netip.Addr) *UnknownNode {
		i, _ := slices.BinarySearchFunc(grants, a, func(g grant, a netip.Addr) int { return g.Last.Compare(a) })
		if i == len(grants) || !grants[i].has(a) {
			return nil
		}
		return grants[i].holder
	}
}

// IncompleteNetwork is an overlay network with unknown nodes.
type IncompleteNetwork struct {
	Device  Link // its VXLAN device
	Unknown Unknown
	Ports   []InheritedPort
}

// InheritedPort is an ingress port, in one address family, whose installed backends are still its own.
// Config.Tables has the port only if one of its backends is known.
type InheritedPort struct {
	Host   PortForward // to the network's uplink
	Inner  PortForward // from the uplink, without backends
	Target uint16      // the backends' port
}
