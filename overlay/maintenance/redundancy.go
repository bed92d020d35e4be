package maintenance

import (
	"fmt"
	"maps"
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
	// Surveys has the answers of the nodes that were asked about the Served services.
	Surveys map[overlay.NodeID]Survey
}

// SurveyRequest asks a node for a Survey.
type SurveyRequest struct {
	Services []overlay.ServiceID `json:"services"`
	// Probe makes it test its idle paths to the backends, of which it otherwise knows nothing.
	Probe bool `json:"probe,omitempty"`
}

// Survey is what one node observes of the backends of some services. It lists all of its own, and those
// of other nodes that it avoids.
type Survey map[overlay.ServiceID]map[overlay.EndpointID]Finding

// Finding is what one node observes of a backend.
type Finding struct {
	Unready string `json:"unready,omitempty"` // why its own backend fails the checks of an activation
	Closed  bool   `json:"closed,omitempty"`  // its own backend listens on none of the service's ports
	Avoided string `json:"avoided,omitempty"` // why it uses another node's backend only as a last resort
}

// Served returns the services of all networks that have a usable backend on the node.
func (r Redundancy) Served() (all []*services.Service) {
	for _, network := range r.Networks {
		all = append(all, r.served(network)...)
	}
	return all
}

// Substitutes returns the nodes that could take over any of the node's work.
func (r Redundancy) Substitutes() (nodes []overlay.NodeID) {
	if slices.Contains(r.Voters, r.Node) {
		nodes = slices.Clone(r.Voters)
	}
	for _, s := range r.Served() {
		for _, b := range s.Backends {
			nodes = append(nodes, b.Node)
		}
	}
	for _, network := range r.Networks {
		for _, s := range network.Services {
			others, _ := r.otherIngressNodes(s)
			nodes = append(nodes, others...)
		}
	}

	slices.Sort(nodes)
	return slices.DeleteFunc(slices.Compact(nodes), func(id overlay.NodeID) bool {
		return id == r.Node || r.Nodes[id].Availability == overlay.Drain
	})
}

// otherIngressNodes returns the other members on a service's list of ingress nodes. It reports false
// unless the node opens the service's ports because it is listed.
func (r Redundancy) otherIngressNodes(s *services.Service) (others []overlay.NodeID, isListed bool) {
	if !s.Ingress() || !slices.Contains(s.IngressNodes, r.Nodes[r.Node].Name) {
		return nil, false
	}
	for id, n := range r.Nodes {
		if id != r.Node && s.IngressOn(n.Name) {
			others = append(others, id)
		}
	}
	return others, true
}

// lastIngressOf returns the services with backends whose ingress ports no other available node opens.
func (r Redundancy) lastIngressOf(responded map[overlay.NodeID]bool) (names []string) {
	isAvailable := func(id overlay.NodeID) bool { return r.absence(id, responded) == "" }
	for _, network := range r.Networks {
		for _, s := range network.Services {
			if others, isListed := r.otherIngressNodes(s); isListed && len(s.Backends) > 0 && !slices.ContainsFunc(others, isAvailable) {
				names = append(names, s.Name+" in network "+network.Name)
			}
		}
	}
	slices.Sort(names)
	return names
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
	if names := r.lastIngressOf(responded); len(names) > 0 {
		reasons = append(reasons, "it is the last ingress node of service "+overlay.Several(names))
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
	// A spare cannot do worse than backends that refuse every connection.
	isClosedHere := r.allOnNode(s, r.Node, func(f Finding) bool { return f.Closed })

	var spares []services.Backend
	var reasons []string
	for _, b := range s.Backends {
		finding, checked := r.Surveys[b.Node][s.ID][b.Endpoint]
		switch absence, node := r.absence(b.Node, responded), r.Nodes[b.Node].Name; {
		case b.Node == r.Node:
		case absence != "":
			reasons = append(reasons, absence)
		case b.Rank != services.Ready:
			reasons = append(reasons, fmt.Sprintf("%s on %s is %s", b.Workload, node, b.Reason))
		case !checked:
			reasons = append(reasons, fmt.Sprintf("%s has not confirmed that %s is ready", node, b.Workload))
		case finding.Unready != "" && !isClosedHere:
			reasons = append(reasons, fmt.Sprintf("on %s, %s", node, finding.Unready))
		default:
			spares = append(spares, b)
		}
	}

	switch {
	case len(spares) > 0:
		return r.whyAvoided(s, spares)
	case len(reasons) == 0:
		return "no other node has one"
	}
	return several(reasons)
}

// whyAvoided names a node that can use the backends to be drained but none of the spares, or returns "".
func (r Redundancy) whyAvoided(s *services.Service, spares []services.Backend) string {
	for _, client := range slices.Sorted(maps.Keys(r.Surveys)) {
		findings := r.Surveys[client][s.ID]
		hasSpare := slices.ContainsFunc(spares, func(b services.Backend) bool { return findings[b.Endpoint].Avoided == "" })
		if hasSpare || r.allOnNode(s, client, func(f Finding) bool { return f.Avoided != "" }) {
			continue
		}

		b := spares[0]
		return fmt.Sprintf("%s on %s is only a last resort for %s: %s",
			b.Workload, r.Nodes[b.Node].Name, r.Nodes[client].Name, findings[b.Endpoint].Avoided)
	}
	return ""
}

// allOnNode reports whether an observer's findings match for all usable backends that are to be drained.
func (r Redundancy) allOnNode(s *services.Service, observer overlay.NodeID, match func(Finding) bool) bool {
	return !slices.ContainsFunc(s.Backends, func(b services.Backend) bool {
		return b.Node == r.Node && b.Rank.Serves() && !match(r.Surveys[observer][s.ID][b.Endpoint])
	})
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
