package admission

import (
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/access"
	"github.com/heddle-net/heddle/overlay/plan"
)

// checkAccess rejects a node or a tag that the network's policy does not allow.
func checkAccess(a Attach) error { return access.CheckAttach(*a.Network, a.Node, a.Tags) }

// checkLinklessNetwork rejects options that make no sense with the host and none drivers, which
// create no interface.
func checkLinklessNetwork(a Attach) error {
	n := a.Network
	if !n.HasNoLinks() {
		return nil
	}

	switch {
	case len(a.Publish) > 0 && n.Driver == overlay.DriverHost:
		return overlay.Errorf(overlay.Invalid,
			"cannot publish ports of %s: in network %s it already uses the host's ports; omit --publish",
			a.Name, n.Name)
	case len(a.Publish) > 0:
		return overlay.Errorf(overlay.Invalid,
			"cannot publish ports of %s: it is unreachable in network %s; omit --publish or use another network",
			a.Name, n.Name)
	case a.Service != "":
		return overlay.Errorf(overlay.Invalid,
			"network %s gives %s no address, so it cannot be a backend of service %s; omit --service or use another network",
			n.Name, a.Name, a.Service)
	case a.Health.Kind != "":
		return overlay.Errorf(overlay.Invalid,
			"network %s gives %s no address to run health checks against; omit --health",
			n.Name, a.Name)
	case a.IP.IsValid() || a.IP6.IsValid() || !a.MAC.IsZero() || a.IfName != "":
		return overlay.Errorf(overlay.Invalid,
			"network %s creates no interface for %s; omit --ip, --ip6, --mac and --ifname",
			n.Name, a.Name)
	case n.Driver == overlay.DriverHost && (a.Netns != "" || a.PID != 0):
		return overlay.Errorf(overlay.Invalid,
			"workloads in network %s use the host's namespace; omit --netns and --pid",
			n.Name)
	case n.Driver == overlay.DriverNone && a.Location.Host:
		return overlay.Errorf(overlay.Invalid, "cannot attach the host to a network with driver none; omit --host")
	}
	return nil
}

// checkExclusiveDrivers rejects a second network if either uses the none driver, or if the workload
// would need both the host's namespace and its own.
func checkExclusiveDrivers(a Attach) error {
	n := a.Network
	for _, e := range a.Neighbors {
		other := e.Network
		if e.Workload != a.Name || other.ID == n.ID {
			continue
		}

		for _, driver := range []string{n.Driver, other.Driver} {
			needsOtherNamespace := driver == overlay.DriverHost && !e.Host
			if driver == overlay.DriverNone || needsOtherNamespace {
				return overlay.Errorf(overlay.Exists,
					"%s is attached to network %s (driver %s) and cannot also be attached to %s (driver %s); detach it first or use another name",
					a.Name, other.Name, other.Driver, n.Name, n.Driver)
			}
		}
	}
	return nil
}

// checkParent rejects a network that has no parent interface on this node.
func checkParent(a Attach) error {
	n := a.Network
	if len(n.Parents) == 0 || n.Parent() != "" {
		return nil
	}

	if link := n.Parents[overlay.OtherNodes]; link != "" {
		return overlay.Errorf(overlay.NotFound,
			"node %s has no interface %s, the parent of network %s; set another with `heddle network update %s --parent %s=LINK`",
			a.NodeName, link, n.Name, n.Name, a.NodeName)
	}
	return overlay.Errorf(overlay.NotFound,
		"network %s has no parent interface on node %s; set one with `heddle network update %s --parent %s=LINK`",
		n.Name, a.NodeName, n.Name, a.NodeName)
}

// checkDriverOptions rejects options that node-local networks and network plugins do not support.
func checkDriverOptions(a Attach) error {
	n := a.Network

	// Containers are exempt, because one description applies to all of their networks.
	if a.Service != "" && !n.SpansNodes() && a.Container.ID == "" {
		return overlay.Errorf(overlay.Invalid,
			"network %s does not support services because it does not span nodes; omit --service or use an overlay network",
			n.Name)
	}
	if !n.HasPluginDriver() {
		return nil
	}

	switch {
	case len(a.Publish) > 0:
		return overlay.Errorf(overlay.Invalid,
			"cannot publish ports in network %s: external access is handled by its driver %s; omit --publish",
			n.Name, n.Driver)
	case a.Location.Host || a.Location.Handover:
		return overlay.Errorf(overlay.Unsupported,
			"driver %s of network %s requires an existing workload namespace; attach the workload with --netns, --pid or by name",
			n.Driver, n.Name)
	}
	return nil
}

// checkHostDNS rejects --dns in a network that has no DNS server on its gateway.
func checkHostDNS(a Attach) error {
	if n := a.Network; a.DNS && !hasBridge(n) {
		return overlay.Errorf(overlay.Unsupported,
			"cannot use --dns in network %s: driver %s has no DNS server for the host; omit --dns, or use an overlay or bridge network",
			n.Name, n.Driver)
	}
	return nil
}

// checkAllowance rejects additional addresses and sources that the network does not allow.
func checkAllowance(a Attach) error {
	n := a.Network
	denied := a.Allow.Without(a.Allow.Within(n.Allow))

	if len(denied.Addresses) > 0 {
		ip := denied.Addresses[0]
		return overlay.Errorf(overlay.Denied,
			"network %s does not allow the additional address %s; to allow it, run `heddle network update %s --allow-address %s` on a manager",
			n.Name, ip, n.Name, ip)
	}
	if len(denied.Sources) > 0 {
		prefix := denied.Sources[0]
		return overlay.Errorf(overlay.Denied,
			"network %s does not allow workloads to route for %s; to allow it, run `heddle network update %s --allow-source %s` on a manager",
			n.Name, prefix, n.Name, prefix)
	}
	return nil
}

func checkAvailability(a Attach) error {
	if a.Returning { // its endpoint is not new, and would expire during a long drain
		return nil
	}
	return CheckAvailability(a.Node, *a.Network)
}

// CheckAvailability rejects new endpoints in a cluster network if the node is paused or drained.
func CheckAvailability(node overlay.Node, n overlay.Network) error {
	active := node.Availability == overlay.Active || node.Availability == ""
	if active || n.Scope() == overlay.ScopeNode {
		return nil
	}
	return overlay.CodeNodeNotActive.Errorf(overlay.Denied,
		"node %s does not accept new endpoints (availability %s); to change that, run `heddle node update --availability active %s`",
		node.Name, node.Availability, node.Name)
}

// maxBridgePorts is the maximum number of ports on a Linux bridge.
const maxBridgePorts = 1023

// hasBridge reports whether the network's workloads are ports of a Linux bridge.
func hasBridge(n *overlay.Network) bool {
	return n.Driver == overlay.DriverOverlay || n.Driver == overlay.DriverBridge
}

// checkBridgePorts rejects a workload if the network's bridge on this node is full.
func checkBridgePorts(a Attach) error {
	n := a.Network
	if !hasBridge(n) {
		return nil
	}

	free := maxBridgePorts
	if n.Driver == overlay.DriverOverlay {
		free-- // the VXLAN device uses one
	}
	for _, e := range a.Neighbors {
		if e.Network.ID == n.ID {
			free--
		}
	}

	if free > 0 {
		return nil
	}
	return overlay.Errorf(overlay.Exhausted,
		"node %s has too many workloads in network %s: a Linux bridge has at most %d ports; attach %s on another node or to another network",
		a.NodeName, n.Name, maxBridgePorts, a.Name)
}

// checkOverlap rejects a network whose subnets overlap those of another network of the workload,
// because destination addresses would be ambiguous.
func checkOverlap(a Attach) error {
	for _, e := range a.Neighbors {
		sameWorkload := e.Workload == a.Name || e.Namespace.Path == a.Location.NS.Path
		if !sameWorkload || e.Network.ID == a.Network.ID {
			continue
		}
		if own, other, found := a.Network.Overlap(e.Network.NetworkSpec); found {
			return overlay.Errorf(overlay.Exists,
				"networks %s (%s) and %s (%s) overlap, so a workload cannot be attached to both; recreate one of them with another --subnet",
				e.Network.Name, other, a.Network.Name, own)
		}
	}
	return nil
}

// checkHandover rejects the host and none drivers for a container, because its engine provides
// them.
func checkHandover(a Attach) error {
	if n := a.Network; a.Location.Handover && n.HasNoLinks() {
		return overlay.Errorf(overlay.Unsupported,
			"network %s (driver %s) has no interface for a container; use --network %s",
			n.Name, n.Driver, n.Driver)
	}
	return nil
}

// checkMAC rejects a MAC address that is in use, because the workload would receive its owner's
// frames.
func checkMAC(a Attach) error {
	n := a.Network
	switch {
	case a.MAC.IsZero():
		return nil
	case datapath.MAC(a.MAC) == plan.GatewayMAC:
		return overlay.Errorf(overlay.Invalid,
			"invalid --mac %s: it is reserved for the gateway; choose another",
			a.MAC)
	case n.HasNoMACs():
		return overlay.Errorf(overlay.Invalid,
			"workloads in network %s share the MAC address of parent interface %s; omit --mac",
			n.Name, n.Parent())
	}

	for _, e := range a.Neighbors {
		duplicate := e.MAC == a.MAC && e.Network.ID == n.ID && e.Workload != a.Name
		if duplicate && !a.Location.Handover {
			return overlay.Errorf(overlay.Exists,
				"%s already uses --mac %s in network %s; choose another",
				e.Workload, a.MAC, n.Name)
		}
	}

	if holder := a.MACHolder(a.MAC); holder != "" {
		return overlay.Errorf(overlay.Exists,
			"%s already uses --mac %s in network %s; choose another or omit it",
			holder, a.MAC, n.Name)
	}
	return nil
}

// checkHostRoutes rejects attaching the host to a network whose subnets overlap the host's routes.
func checkHostRoutes(a Attach) error {
	n := a.Network
	if !a.Host || n.IsOnHostSegment() {
		return nil
	}

	for _, subnet := range n.Subnets {
		if i := slices.IndexFunc(a.Routes, subnet.Prefix.Overlaps); i >= 0 {
			return overlay.Errorf(overlay.Exists,
				"cannot attach the host: its route to %s overlaps subnet %s of network %s",
				a.Routes[i], subnet.Prefix, n.Name)
		}

		for _, e := range a.Neighbors {
			if !e.Host || e.Network.ID == n.ID {
				continue
			}
			for _, other := range e.Network.Subnets {
				if other.Prefix.Overlaps(subnet.Prefix) {
					return overlay.Errorf(overlay.Exists,
						"the host is attached to network %s, whose subnet %s overlaps %s of network %s; detach %s first",
						e.Network.Name, other.Prefix, subnet.Prefix, n.Name, e.Workload)
				}
			}
		}
	}
	return nil
}
