package datapath

import (
	"fmt"
	"maps"
	"strings"
)

// Namespace is a network namespace that heddle owns, at /run/netns/NAME. Its loopback is up, and
// br_netfilter is disabled in it.
type Namespace struct {
	Name  string
	Owner Owner

	// Forwards enables IP forwarding, for the namespace of a Gateway that forwards.
	Forwards bool

	Device DeviceRole
}

// WorkloadOwnerPrefix starts the owner of a namespace that heddle creates for a workload.
const WorkloadOwnerPrefix = "workload/"

// IsWorkload reports whether a workload runs in the namespace. Its sysctls then belong to the
// workload: heddle only initializes them.
func (n Namespace) IsWorkload() bool { return strings.HasPrefix(string(n.Owner), WorkloadOwnerPrefix) }

// NS returns the identifier by which other objects refer to the namespace.
func (n Namespace) NS() NS { return NS{Path: "/run/netns/" + n.Name} }

// At returns the namespace's key.
func (n Namespace) At() LinkKey { return LinkKey{NS: n.NS()} }

// For returns the owner.
func (n Namespace) For() Owner            { return n.Owner }
func (Namespace) object() string          { return "namespace" }
func (n Namespace) same(o Namespace) bool { return n == o }
func (n Namespace) line() string {
	s := fmt.Sprintf("namespace %s owner %s", n.Name, n.Owner)
	if n.Forwards {
		s += " forwards"
	}
	if n.Device != "" {
		s += " " + string(n.Device)
	}
	return s
}

// SetNamespace creates the namespace, or repairs its settings.
type SetNamespace struct{ Namespace }

func (o SetNamespace) String() string { return "set namespace " + o.Name }

func (o SetNamespace) apply(s *State) { s.Namespaces[o.Name] = o.Namespace }

func (o SetNamespace) describeObserved(s *State) string {
	_, exists := s.Namespaces[o.Name]
	return describeRow(exists, false, "its mark or sysctls differ")
}

// DelNamespace removes the namespace and everything in it.
type DelNamespace struct{ Namespace }

func (o DelNamespace) String() string { return "delete namespace " + o.Name }

func (o DelNamespace) apply(s *State) {
	ns := o.NS()
	delete(s.Namespaces, o.Name)
	delete(s.Inherited, ns)
	s.dropRoutes(LinkKey{ns, UnreachableLink}, false)
	maps.DeleteFunc(s.Tables, func(k TableKey, _ Table) bool { return k.NS == ns })
	maps.DeleteFunc(s.Rules, func(k RuleKey, _ Rule) bool { return k.NS == ns })
	maps.DeleteFunc(s.SourceGuards, func(k LinkKey, _ SourceGuard) bool { return k.NS == ns })

	for _, l := range s.Links {
		dependsOnNS := l.Kind == Veth && l.Peer.NS == ns || l.Kind == VXLAN && l.VXLAN.Underlay == ns
		if l.NS == ns || dependsOnNS {
			DelLink{l.Link}.apply(s)
		}
	}
	maps.DeleteFunc(s.LastMAC, func(k NeighborKey, _ MAC) bool { return k.NS == ns })
}

func (DelNamespace) describeObserved(*State) string { return notWanted }

func (d *differ) addNamespaces() {
	for _, n := range d.want.Namespaces {
		if d.have.Namespaces[n.Name] != n {
			d.emit(SetNamespace{n})
		}
	}
}

func (d *differ) delNamespaces() {
	for _, n := range d.oldNamespaces {
		d.emit(DelNamespace{n})
	}
}

// NamespaceEvent reports that a namespace's name was removed, or now refers to another namespace.
type NamespaceEvent struct{ Name string }

func (n NamespaceEvent) Key() any { return n }

func (n NamespaceEvent) matches(b *indexedState) bool {
	_, exists := b.Namespaces[n.Name]
	return !exists
}
