package policy

import (
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// A host that is attached to a network reaches it through its own endpoint. The rules see that
// endpoint as a workload, which the selector "host" does not match. See
// docs/dev/decisions/0085-names-on-the-host.md.

// AttachedHostHint explains why a connection of an attached host is denied.
const AttachedHostHint = `an attached host is a workload, so select it by a tag and not by "host"`

// reasonOwnRoute is the explanation for a connection from an attached host to an address outside the
// network.
const reasonOwnRoute = "allowed: the policy does not apply, because an attached host reaches that address by its own routes"

// UsesHost reports whether any rule of p, which may be nil, has the selector "host".
func UsesHost(p *overlay.NetworkPolicy) bool {
	isHost := func(s overlay.Selector) bool { return s.Kind == overlay.SelectHost }
	return p != nil && slices.ContainsFunc(p.Allow, func(r overlay.PolicyRule) bool {
		return slices.ContainsFunc(r.From, isHost) || slices.ContainsFunc(r.To, isHost)
	})
}

// attachedHosts returns the further meanings of "host" in a query: the hosts that are attached to the
// network.
func (s Scope) attachedHosts(port uint16) (out []end) {
	for _, e := range s.Network.Endpoints {
		if e.Host {
			host := workloadEnd(e, port)
			host.label = "host attached as " + host.label
			host.isImplied = true
			out = append(out, host)
		}
	}
	return out
}

// isIrrelevantTo reports whether e is an attached host that the query did not name, and that does not
// reach other through the network.
func (e end) isIrrelevantTo(other end) bool {
	return e.isImplied && (other.Kind != Workload || other.isImplied || other.attachedHost == e.attachedHost)
}
