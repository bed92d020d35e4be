package plan

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// internalProbesLevel is the feature level from which nodes answer probes in internal networks.
const internalProbesLevel = 12

// ProbeLinks says where a network's probes are sent, and where its traffic to other nodes can be seen.
type ProbeLinks struct {
	NS     datapath.NS
	Source netip.Addr // on the bridge
	Uplink string     // the host's end, which the fast path uses; empty in an internal network
}

// ProbedNetwork is an overlay network through which this node can probe the data path. It is immutable.
type ProbedNetwork struct {
	ProbeLinks
	Encrypted bool
	Remote    []*overlay.Claim // the live endpoints, sorted

	view         View
	internal     bool
	participants []overlay.NodeID
}

// ProbedNetworks returns the overlay networks that this node shares with others.
func (v View) ProbedNetworks() map[overlay.NetworkID]*ProbedNetwork {
	all := map[overlay.NetworkID]*ProbedNetwork{}
	for id, n := range v.Networks {
		source, ok := v.probeAddr(v.Self, n.Internal)
		if !ok || n.Driver != overlay.DriverOverlay || len(n.Participants) < 2 {
			continue
		}

		links := ProbeLinks{NS: datapath.Namespace{Name: n.NamespaceName()}.NS(), Source: source}
		if !n.Internal && !n.Encrypted {
			links.Uplink = UplinkHostName(id)
		}
		all[id] = &ProbedNetwork{
			ProbeLinks: links, Encrypted: n.Encrypted, Remote: n.Remote,
			view: clusterView(v), internal: n.Internal, participants: n.Participants,
		}
	}
	return all
}

// Target returns the address at which a peer's kernel answers probes while the peer has endpoints in
// the network. It reports false if there is none.
func (n *ProbedNetwork) Target(id overlay.NodeID) (netip.Addr, bool) {
	record, known := n.view.Nodes[id]
	_, participates := slices.BinarySearch(n.participants, id)
	tooOld := n.internal && record.Hello.Level() < internalProbesLevel
	if id == n.view.Self || !known || !participates || tooOld {
		return netip.Addr{}, false
	}
	return n.view.probeAddr(id, n.internal)
}

// probeAddr returns the transit address with which a node sends and answers probes. It never depends on
// the cluster's transit subnet, about which nodes disagree while it changes. Internal networks use IPv4,
// because they also work on kernels without IPv6.
func (v View) probeAddr(id overlay.NodeID, internal bool) (netip.Addr, bool) {
	number, known := v.Numbers[id]
	addr, fits := overlay.TransitAddr(overlay.TransitSubnet6, number)
	if internal {
		addr, fits = overlay.TransitAddr(overlay.DefaultTransitSubnet, number)
		return addr, known && fits
	}
	return addr, fits && len(v.transitAddrs(id)) > 0
}
