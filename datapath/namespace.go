package datapath

import (
	"fmt"
	"maps"
	"net/netip"
	"strings"
)

// Namespace is a namespace that heddle makes, marks and removes: /run/netns/NAME. Loopback
// is up in it, and what br_netfilter would do to bridged frames is off.
type Namespace struct {
	Name  string
	Owner Owner

	// Uplink is the link on which packets are forwarded out of this namespace, and behind
	// whose address they hide (masquerade). Without one only guests are forwarded.
	Uplink string

	// Isolated restricts forwarding to packets that enter or leave through the uplink, so that
	// workloads cannot reach each other through their gateway.
	Isolated bool

	// Names are the addresses of this namespace at which workloads ask for names. What one of them
	// asks is bounded. Where there is an uplink, and so connections are tracked, questions are not.
	Names List[netip.Addr]

	Guests Guests

	// Partial says that the forwarding and neighbour entries of this namespace are not all
	// known yet, as after a start: those that are not wanted stay until they are.
	Partial bool
}

// WorkloadOwnerPrefix starts the owner of a namespace that heddle creates for a workload.
const WorkloadOwnerPrefix = "workload/"

// IsWorkload reports whether a workload runs in the namespace. Its sysctls then belong to the
// workload: heddle only initializes them.
func (n Namespace) IsWorkload() bool { return strings.HasPrefix(string(n.Owner), WorkloadOwnerPrefix) }

// NS is how links name the namespace.
func (n Namespace) NS() NS { return NS{Path: "/run/netns/" + n.Name} }

// At is the namespace as a place.
func (n Namespace) At() LinkKey { return LinkKey{NS: n.NS()} }

// For is the owner.
func (n Namespace) For() Owner            { return n.Owner }
func (Namespace) object() string          { return "namespace" }
func (n Namespace) same(o Namespace) bool { return n == o }
func (n Namespace) line() string {
	s := fmt.Sprintf("namespace %s owner %s", n.Name, n.Owner)
	if n.Uplink != "" {
		s += " uplink " + n.Uplink
	}
	if n.Isolated {
		s += " isolated"
	}
	if !n.Names.IsEmpty() {
		s += " names " + n.Names.String()
	}
	if !n.Guests.Addrs.IsEmpty() {
		s += " guests " + n.Guests.Addrs.String()
	}
	return s
}

// SetNamespace makes the namespace, or repairs its settings.
type SetNamespace struct{ Namespace }

func (o SetNamespace) String() string { return "set namespace " + o.Name }

func (o SetNamespace) apply(s *State) { s.Namespaces[o.Name] = o.Namespace }

func (o SetNamespace) found(s *State) string {
	_, there := s.Namespaces[o.Name]
	return foundRow(there, false, "mark, settings or the rules of its uplink differ")
}

// DelNamespace removes the namespace with all that is in it.
type DelNamespace struct{ Namespace }

func (o DelNamespace) String() string { return "delete namespace " + o.Name }

func (o DelNamespace) apply(s *State) {
	delete(s.Namespaces, o.Name)
	delete(s.Filters, o.NS())
	delete(s.PublishedPorts, o.NS())
	delete(s.Served, o.NS())
	s.dropRoutes(LinkKey{o.NS(), Nowhere}, false)
	maps.DeleteFunc(s.Rules, func(k RuleKey, _ Rule) bool { return k.NS == o.NS() })
	for k := range s.Behind {
		if k.NS == o.NS() {
			delete(s.Behind, k)
		}
	}
	for k := range s.SourceGuards {
		if k.NS == o.NS() {
			delete(s.SourceGuards, k)
		}
	}
	for _, l := range s.Links {
		if l.NS == o.NS() || l.Kind == Veth && l.Peer.NS == o.NS() ||
			l.Kind == VXLAN && l.VXLAN.Underlay == o.NS() {
			DelLink{l.Link}.apply(s)
		}
	}
}

func (DelNamespace) found(*State) string { return notWanted }

func (d *differ) addNamespaces() {
	for _, n := range d.want.Namespaces {
		if n.Partial { // which is of what is wanted, and of nothing that the kernel holds
			d.partial[n.NS()] = true
			n.Partial = false
		}
		if d.have.Namespaces[n.Name] != n {
			d.do(SetNamespace{n})
		}
	}
}

func (d *differ) delNamespaces() {
	for _, n := range d.oldNamespaces {
		d.do(DelNamespace{n})
	}
}

// NamespaceNews says that a name of a namespace was taken away, or given to another.
type NamespaceNews struct{ Name string }

func (n NamespaceNews) Key() any { return n }

func (n NamespaceNews) fits(b *knownState) bool {
	_, there := b.Namespaces[n.Name]
	return !there
}
