// Package admission checks whether a workload may be attached to a network. Each rule returns an
// error that suggests a fix. The package performs no I/O.
package admission

import (
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// Location is the location of a workload.
type Location struct {
	NS        datapath.NS
	ManagedNS string // name of the namespace, if heddle creates it
	Host      bool   // the workload is the host
	Handover  bool   // the runtime creates the namespace later and moves the interface into it
}

// String describes the location for error messages.
func (l Location) String() string {
	if l.Host {
		return "the host itself"
	}
	if l.NS.IsVM() {
		return "a virtual machine"
	}
	return l.NS.Path
}

// In returns the effective location in network n. The host driver always uses the host's namespace.
func (l Location) In(n overlay.Network) Location {
	if n.Driver == overlay.DriverHost {
		return Location{Host: true}
	}
	return l
}

// Neighbor is a live endpoint on this node.
type Neighbor struct {
	Workload  string
	Network   *overlay.Network
	Namespace datapath.NS
	Host      bool
	MAC       overlay.MAC
	Tap       string // set for a virtual machine
}

// Attach is an attach request and the context that the rules need.
type Attach struct {
	overlay.AttachRequest
	Network   *overlay.Network
	Location  Location
	NodeName  string
	Node      overlay.Node
	NoIPv6    bool           // the node's kernel has no IPv6
	Returning bool           // a restarted container gets its lost endpoint back
	Neighbors []Neighbor     // includes the workload's endpoints in other networks
	Routes    []netip.Prefix // the host's routes, if the host itself is to be attached
	Links     []string       // the host's interfaces, if a tap is to be created
	// MACHolder describes the remote workload or heddle interface that uses a MAC address, or
	// returns "".
	MACHolder func(overlay.MAC) string
}

// A rule returns an error if it rejects the attach.
type rule func(Attach) error

// Check applies the rules for every attach, including a repeated one.
func (a Attach) Check() error {
	return a.apply(
		checkAccess,
		checkIPv6,
		checkLinklessNetwork,
		checkExclusiveDrivers,
		checkParent,
		checkDriverOptions,
		checkHostDNS,
		checkBandwidth,
		checkAllowance,
	)
}

// CheckNew applies the additional rules for a new endpoint.
func (a Attach) CheckNew() error {
	return a.apply(
		checkAvailability,
		checkBridgePorts,
		checkOverlap,
		checkHandover,
		checkMAC,
		checkHostRoutes,
		checkTap,
	)
}

func (a Attach) apply(rules ...rule) error {
	for _, check := range rules {
		if err := check(a); err != nil {
			return err
		}
	}
	return nil
}
