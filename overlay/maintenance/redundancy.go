package maintenance

import (
	"fmt"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

// Redundancy is the leader's view of what depends on a node.
type Redundancy struct {
	Node   overlay.NodeID
	Nodes  map[overlay.NodeID]overlay.Node
	Voters []overlay.NodeID
	// Networks has the services, with backends that are ranked as if all nodes were up and active.
	Networks []Network
}

// Substitutes returns the nodes that could take over any of the node's work.
func (r Redundancy) Substitutes() (nodes []overlay.NodeID) {
	if slices.Contains(r.Voters, r.Node) {
		nodes = slices.Clone(r.Voters)
	}
	for _, network := range r.Networks {
		for _, s := range r.served(network) {
			for _, b := range s.Backends {
				nodes = append(nodes, b.Node)
			}
		}
	}

	slices.Sort(nodes)
	return slices.DeleteFunc(slices.Compact(nodes), func(id overlay.NodeID) bool {
		return id == r.Node || r.Nodes[id].Availability == overlay.Drain
	})
}

// served returns the services that have a usable backend on the node.
func (r Redundancy) served(network Network) []*services.Service {
	servesHere := func(b services.Backend) bool { return b.Node == r.Node && b.Rank.Serves() && !b.IsCutOff() }
	return slices.DeleteFunc(slices.Clone(network.Services), func(s *services.Service) bool {
		return !slices.ContainsFunc(s.Backends, servesHere)
	})
}

// Check returns an error unless the nodes that have responded can do without the node.
func (r Redundancy) Check(responded map[overlay.NodeID]bool) error {
	var lost, reasons []string
	for _, network := range r.Networks {
		for _, s := range r.served(network) {
			if why := r.whyLast(s, responded); why != "" {
				lost = append(lost, fmt.Sprintf("%s in network %s (%s)", s.Name, network.Name, why))
			}
		}
	}

	slices.Sort(lost)
	if len(lost) > 0 {
		reasons = append(reasons, "it has the last backend of service "+overlay.Several(lost))
	}
	if why := r.whyNoQuorum(responded); why != "" {
		reasons = append(reasons, "the managers have no quorum without it ("+why+")")
	}
	if len(reasons) == 0 {
		return nil
	}
	return overlay.Errorf(overlay.InUse,
		"%s is not redundant, so nothing was changed: %s; add or activate a replacement, or omit --if-redundant to accept the outage",
		r.Nodes[r.Node].Name, strings.Join(reasons, ", and "))
}

// whyLast says why no backend on another node can take over a service, or returns "" if one can.
func (r Redundancy) whyLast(s *services.Service, responded map[overlay.NodeID]bool) string {
	var reasons []string
	for _, b := range s.Backends {
		switch absence := r.absence(b.Node, responded); {
		case b.Node == r.Node:
		case absence != "":
			reasons = append(reasons, absence)
		case b.Rank != services.Ready:
			reasons = append(reasons, fmt.Sprintf("%s on %s is %s", b.Workload, r.Nodes[b.Node].Name, b.Reason))
		default:
			return ""
		}
	}
	if len(reasons) == 0 {
		return "no other node has one"
	}
	return several(reasons)
}

// whyNoQuorum says why the other voters are no majority, or returns "" if the node is not needed for one.
func (r Redundancy) whyNoQuorum(responded map[overlay.NodeID]bool) string {
	var absent []string
	for _, id := range r.Voters {
		if absence := r.absence(id, responded); id != r.Node && absence != "" {
			absent = append(absent, absence)
		}
	}

	remaining := len(r.Voters) - 1 - len(absent)
	switch {
	case !slices.Contains(r.Voters, r.Node) || remaining > len(r.Voters)/2:
		return ""
	case len(r.Voters) < 3:
		return "that takes three managers"
	}
	return several(absent)
}

// absence says why a node cannot be counted on, or returns "". A drained one may reboot at any moment.
func (r Redundancy) absence(id overlay.NodeID, responded map[overlay.NodeID]bool) string {
	switch node := r.Nodes[id]; {
	case node.Availability == overlay.Drain:
		return node.Name + " is drained"
	case !responded[id]:
		return node.Name + " does not respond"
	}
	return ""
}
