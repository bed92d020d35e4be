package overlay

import (
	"cmp"
	"net/netip"
	"strings"
)

// FloatingAddress is a floating IP: an address on the hosts' own network that one node at a time
// serves.
type FloatingAddress struct {
	Address netip.Addr `json:"address"`
	// Interface is the interface to serve the address on. If it is empty, each node uses the
	// interface whose subnet contains the address.
	Interface string `json:"interface,omitempty"`
	// NodeLabels restricts the address to nodes that have all of these labels.
	NodeLabels map[string]string `json:"nodeLabels,omitempty"`
	// Owner is set if `heddle apply` created the address; see [LabelOwner].
	Owner string `json:"owner,omitempty"`
}

// MaxFloating is the maximum number of floating IPs in a cluster. Each one is voted on ten times a
// second.
const MaxFloating = 32

// Validate runs the checks that do not depend on a host.
func (f FloatingAddress) Validate() error {
	if !isUnicastAddr(f.Address) {
		return Errorf(Invalid,
			"invalid floating IP %s: use a free unicast address on the hosts' network, such as 192.168.1.50", f.Address)
	}

	isForbidden := func(r rune) bool { return r <= ' ' || r > '~' || r == '/' || r == ':' }
	if len(f.Interface) > maxLinkName || strings.ContainsFunc(f.Interface, isForbidden) {
		return Errorf(Invalid, "invalid interface name %.40q; run `ip link` to list interfaces", f.Interface)
	}
	return cmp.Or(validateLabels(f.NodeLabels), validateOwner(f.Owner))
}

// Selects reports whether the node has the labels required to serve the address.
func (f FloatingAddress) Selects(n Node) bool {
	for k, want := range f.NodeLabels {
		if v, has := n.Labels[k]; !has || v != want {
			return false
		}
	}
	return true
}

// FloatingRow is a manager's view of a floating IP. Nodes are identified by name.
type FloatingRow struct {
	Address    netip.Addr
	Interface  string
	NodeLabels map[string]string
	Node       string            // the active node, or empty if there is none
	Standby    []string          // nodes that could take over
	Problems   map[string]string // why a node is ineligible, or what affects the active one
	InUseBy    string            // MAC of another machine that uses the address, if any
}
