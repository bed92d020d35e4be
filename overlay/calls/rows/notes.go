package rows

import (
	"fmt"
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
)

// ShadowedRouteNote returns a note that a network's subnet shadows a host route. hosts describes the
// hosts that have the route.
func ShadowedRouteNote(subnet, route netip.Prefix, hosts string) string {
	part := ""
	if route.Bits() < subnet.Bits() {
		part = "part of "
	}
	return fmt.Sprintf(
		"subnet %s shadows %s%s, which is routed by %s, so workloads in this network cannot reach it; choose another subnet if they need to",
		subnet, part, route, hosts)
}

// Overlaps returns a note that lists the other networks whose subnets overlap n's, if there are
// any.
func Overlaps(n overlay.Network, others []overlay.Network) []string {
	var names []string
	for _, other := range others {
		if _, subnet, found := n.Overlap(other.NetworkSpec); found && other.ID != n.ID {
			names = append(names, fmt.Sprintf("%s (%s)", other.Name, subnet))
		}
	}
	if len(names) == 0 {
		return nil
	}
	return []string{
		fmt.Sprintf("subnets overlap with %s, so a workload cannot be attached to both; if one needs to be, recreate the network with another --subnet",
			overlay.Several(names)),
	}
}

// driverNotes returns the driver-specific caveats of a network.
func driverNotes(n overlay.Network) (notes []string) {
	if name := n.Options["name"]; name != "" && n.Driver == overlay.DriverBridge {
		notes = append(notes, fmt.Sprintf(
			"bridge %s is named br0 and is in its own namespace, where the host's rules and routes do not apply; to see it, run: ip -n %s link",
			name, n.NamespaceName()))
	}

	parent := n.Parent()
	if len(n.Parents) > 0 { // the parent differs between nodes
		parent = "the parent"
	}
	if parent == "" {
		return notes
	}

	if note := modeNote(n, parent); note != "" {
		notes = append(notes, note)
	}
	return append(notes, GuardNote)
}

// GuardNote describes the source guard of macvlan and ipvlan networks, on a kernel that supports it.
const GuardNote = "anti-spoofing rules are in each workload's own namespace, so a workload with CAP_NET_ADMIN can remove them; nothing stops other machines on the segment from using a workload's address"

// modeNote returns the caveat of a macvlan mode or an ipvlan flag, or "" if it has none.
func modeNote(n overlay.Network, parent string) string {
	mode := n.Mode()
	if n.Driver == overlay.DriverIPvlan {
		mode = n.Flag()
	}

	switch mode {
	case "bridge":
		return fmt.Sprintf(
			"this host and its own workloads cannot reach each other in this network until the host is attached: heddle attach this-host --network %s --host",
			n.Name)
	case "private":
		return "workloads on this host cannot reach each other or the host in this network"
	case "vepa":
		return fmt.Sprintf(
			"workloads on this host can reach each other only if the switch connected to %s reflects their frames (hairpin mode, reflective relay)",
			parent)
	case "passthru":
		return fmt.Sprintf(
			"one workload takes over %s and its MAC address; the host cannot use the interface in the meantime", parent)
	}
	return ""
}
