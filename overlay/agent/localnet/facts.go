package localnet

import (
	"maps"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
)

// Facts are what an agent goes by: a cluster's, with the node's own networks among them, or in no
// cluster those networks alone.
type Facts struct {
	*Networks
	Cluster func() *overlay.Facts // the newest; nil in no cluster. Newer ones are signalled on News
}

var _ agent.Facts = Facts{}

// joint are facts of a cluster and of the node's own networks together.
type joint struct{ cluster, own, both *overlay.Facts }

// Facts are the newest. They are the same value until something changes.
func (f Facts) Facts() *overlay.Facts { return f.join(f.Cluster) }

// join joins a cluster's facts, if there is one, with those of the node's own networks.
func (n *Networks) join(cluster func() *overlay.Facts) *overlay.Facts {
	n.mu.Lock()
	defer n.mu.Unlock()
	if cluster == nil {
		return n.facts
	}
	if c := cluster(); n.joint.cluster != c || n.joint.own != n.facts {
		both := *c
		both.Own = n.facts.Own
		both.Leases = with(c.Leases, n.facts.Leases)
		if own := n.facts.Networks; own.Len() > 0 {
			both.Networks = c.Networks.With(nil, own.All())
			if c.Catalog.Len() > 0 {
				both.Catalog = c.Catalog.With(nil, own.All())
			}
		}
		n.joint = joint{c, n.facts, &both}
	}
	return n.joint.both
}

// Changed signals newer facts.
func (f Facts) Changed() <-chan struct{} { return f.News }

// with is a with all of b.
func with[K comparable, V any](a, b map[K]V) map[K]V {
	if len(b) == 0 {
		return a
	}
	all := make(map[K]V, len(a)+len(b))
	maps.Copy(all, a)
	maps.Copy(all, b)
	return all
}
