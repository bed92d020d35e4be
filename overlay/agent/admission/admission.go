// Package admission has the rules by which a workload may be attached to a network. Each refusal
// stands beside its rule, and says what to do instead.
//
// It is pure.
package admission

import (
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// Place is where a workload is.
type Place struct {
	NS       datapath.NS
	Make     string // heddle makes the namespace under this name
	Host     bool   // the host itself
	Handover bool   // the namespace is made later, and the interface taken into it
}

// String is the place in words.
func (p Place) String() string {
	if p.Host {
		return "the host itself"
	}
	if p.NS.IsVM() {
		return "a virtual machine"
	}
	return p.NS.Path
}

// In is the place in a network: whatever is in one of driver host is in the host's own namespace.
func (p Place) In(n overlay.Network) Place {
	if n.Driver == overlay.DriverHost {
		return Place{Host: true}
	}
	return p
}

// Neighbor is an endpoint that stands on this node.
type Neighbor struct {
	Workload  string
	Network   *overlay.Network
	Namespace datapath.NS
	Host      bool
	MAC       overlay.MAC
	Tap       string // of a virtual machine
}

// Attach is an attach, with what the rules look at.
type Attach struct {
	overlay.AttachRequest
	Network   *overlay.Network
	Place     Place
	NodeName  string
	Node      overlay.Node
	Neighbors []Neighbor     // the workload's own in other networks among them
	Routes    []netip.Prefix // that the host has, where it is to be attached itself
	Links     []string       // that the host has, where a tap is to be made
	// who else has a MAC of the network: a workload of another node, or heddle
	MACHolder func(overlay.MAC) string
}

// rule refuses an attach or does not.
type rule func(Attach) error

// Check refuses what nothing can be in the network, whether it stands there or not.
func (a Attach) Check() error {
	return a.obey(hasWhatItNeeds, isInOnePlace, hasParent, suitsDriver, isAllowed)
}

// CheckNew refuses what can't come anew.
func (a Attach) CheckNew() error {
	return a.obey(hasActiveNode, hasPort, reachesOneNetwork, canBeHandedOver, hasOwnMAC,
		leavesRoutes, hasTap)
}

func (a Attach) obey(rules ...rule) error {
	for _, refuses := range rules {
		if err := refuses(a); err != nil {
			return err
		}
	}
	return nil
}
