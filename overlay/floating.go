package overlay

import (
	"net/netip"
	"strings"
)

// FloatingAddress is an address on the hosts' own network for which one node at a time answers.
type FloatingAddress struct {
	Address netip.Addr `json:"address"`
	// the link on which nodes answer for it; "": on each node the one in whose subnet it is
	Interface string `json:"interface,omitempty"`
	// only nodes with all these labels hold it
	NodeLabels map[string]string `json:"nodeLabels,omitempty"`
}

// MaxFloating bounds a cluster's floating addresses: all are voted on ten times a second.
const MaxFloating = 32

// Validate checks what does not depend on any host.
func (f FloatingAddress) Validate() error {
	const longestLink = 15 // IFNAMSIZ, less the NUL
	odd := func(r rune) bool { return r <= ' ' || r > '~' || r == '/' || r == ':' }
	switch a := f.Address; {
	case !a.IsGlobalUnicast() || a.Is4In6() || a.Zone() != "":
		return Errorf(Invalid, "%s can't be a floating address; use a free one of the hosts' own network, as 192.168.1.50", a)
	case len(f.Interface) > longestLink || strings.ContainsFunc(f.Interface, odd):
		return Errorf(Invalid, "%.40q is no name of a link; `ip link` lists them", f.Interface)
	}
	return validateLabels(f.NodeLabels)
}

// Selects says whether a node has the labels to hold the address.
func (f FloatingAddress) Selects(n Node) bool {
	for k, want := range f.NodeLabels {
		if v, has := n.Labels[k]; !has || v != want {
			return false
		}
	}
	return true
}

// FloatingRow is a floating address as a manager sees it. Nodes are told by their names.
type FloatingRow struct {
	Address    netip.Addr
	Interface  string
	NodeLabels map[string]string
	Node       string            // that holds it; "": none
	Standby    []string          // that would take it over
	Problems   map[string]string // why nodes can't hold it, or what disturbs its holder
	InUseBy    string            // the MAC of another machine that answers for it; "": none
}
