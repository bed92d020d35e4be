package gossip

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// addressOwners lists the nodes that claim each data-path address, in order of arrival. The first
// claimant keeps the address. Otherwise a node could take over another's traffic by claiming its
// address.
type addressOwners map[netip.Addr][]overlay.NodeID

// changeAddress moves a node's claim from one address to another. Either may be the zero Addr.
func (o addressOwners) changeAddress(id overlay.NodeID, from, to netip.Addr) {
	if from == to {
		return
	}

	rest := slices.DeleteFunc(o[from], func(other overlay.NodeID) bool { return other == id })
	if len(rest) > 0 {
		o[from] = rest
	} else {
		delete(o, from)
	}

	if to.IsValid() {
		o[to] = append(o[to], id)
	}
}

// isOwner reports whether the node owns an address that it claims.
func (o addressOwners) isOwner(id overlay.NodeID, a netip.Addr) bool {
	return !a.IsValid() || o[a][0] == id
}
