package rows

import (
	"fmt"
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
)

// Hides is a note that workloads of a network with a subnet can't reach what somebody routes.
func Hides(subnet, route netip.Prefix, who string) string {
	part := ""
	if route.Bits() < subnet.Bits() {
		part = "part of "
	}
	return fmt.Sprintf("subnet %s hides %s%s, which %s routes: workloads of this network can't reach that; choose another subnet if they should", subnet,
		part, route, who)
}

// Overlaps is a note on which others have addresses of a network, too.
func Overlaps(n overlay.Network, others []overlay.Network) []string {
	var names []string
	for _, o := range others {
		if _, subnet, found := n.Overlap(o.NetworkSpec); found && o.ID != n.ID {
			names = append(names, fmt.Sprintf("%s (%s)", o.Name, subnet))
		}
	}
	if len(names) == 0 {
		return nil
	}
	return []string{
		fmt.Sprintf("it has addresses that others have, too: %s; no workload can be in both: where one should, make the network again with another --subnet",
			overlay.Several(names)),
	}
}

// notes are what an operator should know of a network whose workloads are on a
// segment of the host's.
func notes(n overlay.Network) (out []string) {
	if name := n.Options["name"]; name != "" && n.Driver == overlay.DriverBridge {
		out = append(out,
			fmt.Sprintf("the bridge %s is br0 in a namespace of its own, where the host's rules and routes do not meet it: ip -n %s link", name,
				n.NamespaceName()))
	}
	parent := n.Parent()
	switch {
	case len(n.Parents) > 0: // on each node another
		parent = "the parent"
	case parent == "":
		return out
	}
	how := n.Mode()
	if n.Driver == overlay.DriverIPvlan {
		how = n.Flag()
	}
	switch how {
	case "bridge":
		out = append(out,
			fmt.Sprintf("this host does not reach its own workloads here, nor they the host, until it has a place of its own: heddle attach this-host --network %s --host",
				n.Name))
	case "private":
		out = append(out,
			"no two workloads of this host reach each other here, nor the host itself")
	case "vepa":
		out = append(out,
			fmt.Sprintf("workloads of this host reach each other here only where the switch that %s is plugged into sends their frames back (hairpin mode, reflective relay)",
				parent))
	case "passthru":
		out = append(out,
			fmt.Sprintf("one workload has all of %s, with its MAC; the host itself does not get out by it meanwhile", parent))
	}
	return append(out,
		"workloads are kept to their addresses by rules in their own namespaces, which one with CAP_NET_ADMIN can remove; nothing keeps other machines on the segment from taking them")
}
