package agent

import (
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

// backendFilter reduces a network's claims to the backends of some services. It examines only the
// claims that have changed, unless the services have too. The zero value is ready to use.
type backendFilter struct {
	index    *services.Index  // of the services in the last call
	all      []*overlay.Claim // the claims in the last call
	backends []*overlay.Claim // its result, which is immutable
}

// next returns the claims of the services' backends, whatever their health.
func (f *backendFilter) next(in services.Input, claims []*overlay.Claim) []*overlay.Claim {
	if f.index != in.Index {
		*f = backendFilter{index: in.Index}
	}

	var added []*overlay.Claim
	removed := map[*overlay.Claim]bool{}
	overlay.ClaimChanges(f.all, claims, func(old, cur *overlay.Claim) {
		if old != nil && in.HasBackend(&old.Record) {
			removed[old] = true
		}
		if cur != nil && in.HasBackend(&cur.Record) {
			added = append(added, cur)
		}
	})
	f.all = claims

	if len(added)+len(removed) > 0 {
		f.backends = slices.DeleteFunc(slices.Concat(f.backends, added), func(c *overlay.Claim) bool { return removed[c] })
		slices.SortFunc(f.backends, overlay.CompareClaims)
	}
	return f.backends
}

// plannedClaims returns the claims that this node programs into the kernel. If it only forwards the
// network's ingress ports, it exchanges packets with nothing but their backends (decision 94).
func (st *state) plannedClaims(n *network) []*overlay.Claim {
	claims := st.remoteClaims(n)
	if !n.ingressOnly {
		n.ingressBackends = backendFilter{}
		return claims
	}

	n.services.update(st.Cluster.State(), n.def.ID, n.ingressOnly)
	return n.ingressBackends.next(n.services.input, claims)
}
