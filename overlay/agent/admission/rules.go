package admission

import (
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// hasWhatItNeeds refuses what takes an address, or another place, in a network without interfaces.
func hasWhatItNeeds(a Attach) error {
	n := a.Network
	switch {
	case !n.HasNoLinks():
	case len(a.Publish) > 0 && n.Driver == overlay.DriverHost:
		return overlay.Errorf(overlay.Invalid, "%s has all ports of this host in network %s, so that none can be published; leave out --publish", a.Name, n.Name)
	case len(a.Publish) > 0:
		return overlay.Errorf(overlay.Invalid, "nothing reaches %s in network %s, so that no port of it can be published; leave out --publish, or use another network",
			a.Name, n.Name)
	case a.Service != "":
		return overlay.Errorf(overlay.Invalid, "network %s gives %s no address, so that it can't stand behind service %s; leave out --service, or use another network",
			n.Name, a.Name, a.Service)
	case a.Health.Kind != "":
		return overlay.Errorf(overlay.Invalid, "network %s gives %s no address that can be probed; leave out --health", n.Name, a.Name)
	case a.IP.IsValid() || a.IP6.IsValid() || !a.MAC.IsZero() || a.IfName != "":
		return overlay.Errorf(overlay.Invalid, "network %s makes no interface for %s; leave out --ip, --ip6, --mac and --ifname", n.Name, a.Name)
	case n.Driver == overlay.DriverHost && (a.Netns != "" || a.PID != 0):
		return overlay.Errorf(overlay.Invalid, "what is in network %s is in this host's own namespace; leave out --netns and --pid", n.Name)
	case n.Driver == overlay.DriverNone && a.Place.Host:
		return overlay.Errorf(overlay.Invalid, "this host itself can't be without a network; leave out --host")
	}
	return nil
}

// isInOnePlace refuses what can't be in two networks: a workload with the host's namespace and one
// of its own, or in a network and in none.
func isInOnePlace(a Attach) error {
	n := a.Network
	for _, e := range a.Neighbors {
		o := e.Network
		if e.Workload != a.Name || o.ID == n.ID {
			continue
		}
		for _, d := range []string{n.Driver, o.Driver} {
			if d == overlay.DriverNone || d == overlay.DriverHost && !e.Host {
				return overlay.Errorf(overlay.Exists,
					"%s is in network %s (driver %s) and can't be in %s (driver %s) beside it; detach it first, or take another name", a.Name, o.Name, o.Driver, n.Name,
					n.Driver)
			}
		}
	}
	return nil
}

// hasParent refuses a network that has no parent on this node.
func hasParent(a Attach) error {
	n := a.Network
	if len(n.Parents) == 0 || n.Parent() != "" {
		return nil
	}
	if link := n.Parents[overlay.OtherNodes]; link != "" {
		return overlay.Errorf(overlay.NotFound, "node %s has no link %s, on which network %s is to stand; name one with `heddle network update %s --parent %s=LINK`", a.NodeName, link, n.Name, n.Name, a.NodeName)
	}
	return overlay.Errorf(overlay.NotFound, "network %s has no parent on node %s; name one with `heddle network update %s --parent %s=LINK`", n.Name, a.NodeName, n.Name,
		a.NodeName)
}

// suitsDriver refuses what a workload can't have in a network that is of one node, or of a plugin's
// driver.
func suitsDriver(a Attach) error {
	n := a.Network
	switch {
	// a container has one description for all its networks
	case a.Service != "" && !n.SpansNodes() && a.Container.ID == "" && !a.Place.Handover:
		return overlay.Errorf(overlay.Invalid, "network %s ends on this node, and services are the cluster's; leave out --service, or use a network of driver overlay", n.Name)
	case !n.HasPluginDriver():
	case len(a.Publish) > 0:
		return overlay.Errorf(overlay.Invalid, "how workloads of network %s are reached is up to its driver %s; leave out --publish", n.Name, n.Driver)
	case a.Place.Host || a.Place.Handover:
		return overlay.Errorf(overlay.Unsupported,
			"driver %s of network %s brings its interfaces into namespaces that are there; attach a workload by --netns, --pid or its name", n.Driver, n.Name)
	}
	return nil
}

// isAllowed refuses addresses beside the workload's own that the network does not allow.
func isAllowed(a Attach) error {
	n := a.Network
	left := a.Allow.Without(a.Allow.Within(n.Allow))
	for _, ip := range left.Addresses {
		return overlay.Errorf(overlay.Denied, "network %s allows no workload the address %s beside its own; where that is right, on a manager: `heddle network update %s --allow-address %s`", n.Name, ip, n.Name, ip)
	}
	for _, p := range left.Sources {
		return overlay.Errorf(overlay.Denied, "network %s allows no workload to route for %s; where that is right, on a manager: `heddle network update %s --allow-source %s`",
			n.Name, p, n.Name, p)
	}
	return nil
}

func hasActiveNode(a Attach) error { return Active(a.Node, *a.Network) }

// Active refuses new endpoints of a cluster's network on a node that is given none.
func Active(node overlay.Node, n overlay.Network) error {
	if node.Availability == overlay.Active || node.Availability == "" ||
		n.Scope() == overlay.ScopeNode {
		return nil
	}
	return overlay.Errorf(overlay.Denied, "node %s takes no more endpoints (availability %s); `heddle node update --availability active %s` changes that", node.Name, node.Availability,
		node.Name)
}

// bridgePorts are those that Linux gives a bridge.
const bridgePorts = 1023

// hasPort refuses a workload for which the network's bridge on this node has no port left.
func hasPort(a Attach) error {
	n, free := a.Network, bridgePorts
	switch n.Driver {
	case overlay.DriverBridge:
	case overlay.DriverOverlay:
		free-- // its VXLAN device has one
	default:
		return nil
	}
	for _, e := range a.Neighbors {
		if e.Network.ID == n.ID {
			free--
		}
	}
	if free > 0 {
		return nil
	}
	return overlay.Errorf(overlay.Exhausted, "node %s has as many workloads in network %s as a bridge of Linux has ports (%d); attach %s on another node, or to another network",
		a.NodeName, n.Name, bridgePorts, a.Name)
}

// reachesOneNetwork refuses a network whose addresses are also those of another that the workload
// is in: it would reach whoever has them there.
func reachesOneNetwork(a Attach) error {
	for _, e := range a.Neighbors {
		if e.Workload != a.Name && e.Namespace.Path != a.Place.NS.Path ||
			e.Network.ID == a.Network.ID {
			continue
		}
		if own, other, found := a.Network.Overlap(e.Network.NetworkSpec); found {
			return overlay.Errorf(overlay.Exists,
				"networks %s (%s) and %s (%s) have addresses in common, so that no workload can be in both; make one of them again with another --subnet",
				e.Network.Name, other, a.Network.Name, own)
		}
	}
	return nil
}

// canBeHandedOver refuses a container a network without interfaces, of which an engine has its own.
func canBeHandedOver(a Attach) error {
	if n := a.Network; a.Place.Handover && n.HasNoLinks() {
		return overlay.Errorf(overlay.Unsupported,
			"network %s (driver %s) has no interface for a container; use --network %s", n.Name,
			n.Driver, n.Driver)
	}
	return nil
}

// hasOwnMAC refuses a MAC that another has: frames for that one would come here.
func hasOwnMAC(a Attach) error {
	n := a.Network
	switch {
	case a.MAC.IsZero():
		return nil
	case datapath.MAC(a.MAC) == plan.GatewayMAC:
		return overlay.Errorf(overlay.Invalid, "--mac %s is the gateway's in every network; choose another", a.MAC)
	case n.HasNoMACs():
		return overlay.Errorf(overlay.Invalid, "workloads of network %s have the MAC of its parent %s; leave out --mac", n.Name, n.Parent())
	}
	for _, e := range a.Neighbors {
		if e.MAC == a.MAC && e.Network.ID == n.ID && e.Workload != a.Name && !a.Place.Handover {
			return overlay.Errorf(overlay.Exists, "%s has --mac %s in network %s; choose another",
				e.Workload, a.MAC, n.Name)
		}
	}
	if by := a.MACHolder(a.MAC); by != "" {
		return overlay.Errorf(overlay.Exists, "%s has --mac %s in network %s; choose another, or leave it out", by, a.MAC, n.Name)
	}
	return nil
}

// leavesRoutes refuses a network on the host itself whose subnets hide what the host routes.
func leavesRoutes(a Attach) error {
	n := a.Network
	if !a.Host || n.IsOnHostSegment() {
		return nil
	}
	for _, s := range n.Subnets {
		if i := slices.IndexFunc(a.Routes, s.Prefix.Overlaps); i >= 0 {
			return overlay.Errorf(overlay.Exists,
				"this host routes %s, which overlaps subnet %s of network %s; the host itself can't be in that network", a.Routes[i], s.Prefix, n.Name)
		}
		for _, e := range a.Neighbors {
			if !e.Host || e.Network.ID == n.ID {
				continue
			}
			for _, o := range e.Network.Subnets {
				if o.Prefix.Overlaps(s.Prefix) {
					return overlay.Errorf(overlay.Exists,
						"this host is in network %s, whose subnet %s overlaps %s of network %s; detach %s first", e.Network.Name, o.Prefix, s.Prefix, n.Name,
						e.Workload)
				}
			}
		}
	}
	return nil
}
