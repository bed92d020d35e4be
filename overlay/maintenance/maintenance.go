// Package maintenance decides what the drain or activation of a node or a workload has to wait for, and
// what stopping it would interrupt. It does no I/O. See docs/dev/decisions/0082.
package maintenance

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

// settleTime is how long a drained node may still get new connections, because the other nodes must
// receive the change and their workloads' DNS answers must expire.
const settleTime = 3 * time.Second

// pendingSwitch is pending during the settleTime. Nodes of all versions use this text.
const pendingSwitch = "clients to switch to other nodes"

// HasSettled reports whether a node is drained, and only its connections are pending.
func HasSettled(progress overlay.Maintenance) bool {
	return progress.Availability == overlay.Drain && !slices.Contains(progress.Pending, pendingSwitch)
}

// WithHooks adds what a node's hooks have to do to its progress. New connections arrive until they are done,
// so a drain has not settled, and no client of any version starts its grace period.
func WithHooks(progress, hooks overlay.Maintenance) overlay.Maintenance {
	if len(hooks.Pending) > 0 && HasSettled(progress) {
		progress.Pending = slices.Insert(progress.Pending, 0, pendingSwitch)
	}
	progress.Pending = slices.Concat(hooks.Pending, progress.Pending)
	progress.Warnings = slices.Concat(hooks.Warnings, progress.Warnings)
	progress.AwaitsHook = hooks.AwaitsHook
	return progress
}

// Node is a node's view of itself and of the cluster.
type Node struct {
	Self      overlay.NodeID
	Cluster   *overlay.ClusterState
	Down      map[overlay.NodeID]time.Time // the unreachable nodes
	Endpoints []overlay.Endpoint           // those on this node, sorted by name
	Networks  []Network                    // the cluster networks that are set up on this node
}

// Network is a node's view of one network.
type Network struct {
	ID       overlay.NetworkID
	Name     string
	Services []*services.Service
	Claims   []*overlay.Claim
	Fetching bool // records of other nodes may be about to arrive
}

// Load is the traffic that still depends on a drained node.
type Load struct {
	DrainedFor  time.Duration
	FloatingIPs []netip.Addr // those of which it is the active node
	// These have the client of each connection.
	Inbound   map[string][]string // from other hosts, by workload
	Forwarded []string            // to its published ports and floating IPs
}

// HasSettled reports whether new connections have had the time to stop arriving.
func (l Load) HasSettled() bool { return l.DrainedFor >= settleTime }

// Drain returns the progress of a drained node.
func (n Node) Drain(load Load) overlay.Maintenance {
	progress := overlay.Maintenance{
		Availability: overlay.Drain,
		Warnings:     slices.Concat(n.lastBackends(), n.lastWorkloads(), n.lastRoles()),
	}

	if !load.HasSettled() {
		progress.Pending = append(progress.Pending, pendingSwitch)
	} else {
		for _, ip := range load.FloatingIPs {
			progress.Warnings = append(progress.Warnings, fmt.Sprintf(
				"floating IP %s stays on %s because no other node is on standby; see `heddle address ls`", ip, n.name()))
		}
	}

	for _, workload := range slices.Sorted(maps.Keys(load.Inbound)) {
		clients := load.Inbound[workload]
		progress.Pending = append(progress.Pending, DescribeConnections(len(clients), "to "+workload, clients))
	}
	if n := len(load.Forwarded); n > 0 {
		progress.Pending = append(progress.Pending, DescribeConnections(n, "through published ports or floating IPs", load.Forwarded))
	}
	return progress
}

// DescribeConnections returns a text such as "2 connections to web (from proxy)".
func DescribeConnections(n int, target string, clients []string) string {
	noun := "connections"
	if n == 1 {
		noun = "connection"
	}
	return fmt.Sprintf("%d %s %s (from %s)", n, noun, target, several(slices.Clone(clients)))
}

// Activation returns what an active node has to wait for before it can relieve another one.
func (n Node) Activation() (pending []string) {
	for _, network := range n.Networks {
		if network.Fetching {
			pending = append(pending, "the endpoints of network "+network.Name)
		}
	}

	for _, e := range n.Endpoints {
		switch health, _ := overlay.SplitHealth(e.Health); {
		case e.State == overlay.EndpointLost || health == overlay.HealthLeaving:
		case e.State != overlay.EndpointReady:
			pending = append(pending, e.Name+" to be attached")
		case health == overlay.HealthStarting || health == overlay.HealthUnhealthy:
			pending = append(pending, e.Name+" to become healthy")
		}
	}
	return slices.Compact(pending)
}

func (n Node) name() string { return n.Cluster.NodeName(n.Self) }

// isOtherUp reports whether id is another node, and reachable.
func (n Node) isOtherUp(id overlay.NodeID) bool {
	_, down := n.Down[id]
	return id != n.Self && !down
}

// canTakeOver reports whether the workloads of another node get new connections.
func (n Node) canTakeOver(id overlay.NodeID) bool {
	return n.isOtherUp(id) && n.Cluster.Nodes[id].Availability != overlay.Drain
}

// lastBackends warns about each service that has a backend here, and no healthy one elsewhere.
func (n Node) lastBackends() (warnings []string) {
	isLocal := func(b services.Backend) bool { return b.Node == n.Self }
	takesOver := func(b services.Backend) bool { return b.Active && n.canTakeOver(b.Node) }
	isReadyElsewhere := func(b services.Backend) bool { return takesOver(b) && b.Rank == services.Ready }
	for _, network := range n.Networks {
		for _, s := range network.Services {
			if slices.ContainsFunc(s.Backends, isLocal) && !slices.ContainsFunc(s.Backends, takesOver) {
				warnings = append(warnings, fmt.Sprintf(
					"%s has the last backend of service %s in network %s, which is now unavailable; start one on another node, or run `heddle node activate %[1]s`",
					n.name(), s.Name, network.Name))
			} else if slices.ContainsFunc(s.Backends, isLocal) && !slices.ContainsFunc(s.Backends, isReadyElsewhere) {
				warnings = append(warnings, fmt.Sprintf(
					"without %s, service %s in network %s has only a last resort; check `heddle service ps %[3]s/%[2]s`, or run `heddle node activate %[1]s`",
					n.name(), s.Name, network.Name))
			}
		}
	}
	return warnings
}

// lastWorkloads warns about the workloads that belong to no service and share no name with a
// workload that can take over, and about devices.
func (n Node) lastWorkloads() (warnings []string) {
	var workloads, devices []string
	for _, network := range n.Networks {
		backends, names := network.backends(), n.namesElsewhere(network)
		hasReplica := func(name string) bool { return names[strings.ToLower(name)] }
		for _, e := range n.Endpoints {
			isHost := e.Namespace == "" && !e.VM
			switch {
			case e.NetworkID != network.ID || e.State == overlay.EndpointLost:
			case e.Device != nil:
				devices = append(devices, e.Name)
			case !isHost && !backends[e.ID] && !hasReplica(e.Name) && !slices.ContainsFunc(e.Aliases, hasReplica):
				workloads = append(workloads, e.Name)
			}
		}
	}

	if len(workloads) > 0 {
		warnings = append(warnings, fmt.Sprintf(
			"no other active node has a replica of %s; DNS keeps pointing to %s, and connections fail while that host is down",
			several(workloads), n.name()))
	}
	if len(devices) > 0 {
		warnings = append(warnings, fmt.Sprintf(
			"devices that connect through %s are offline while that host is down: %s", n.name(), several(devices)))
	}
	return warnings
}

func several(names []string) string {
	slices.Sort(names)
	return overlay.Several(slices.Compact(names))
}

// backends returns the endpoints that belong to any of the network's services.
func (network Network) backends() map[overlay.EndpointID]bool {
	all := map[overlay.EndpointID]bool{}
	for _, s := range network.Services {
		for _, b := range s.Backends {
			all[b.Endpoint] = true
		}
	}
	return all
}

// namesElsewhere returns, in lower case, the DNS names of the healthy workloads that can take over.
func (n Node) namesElsewhere(network Network) map[string]bool {
	names := map[string]bool{}
	for _, c := range network.Claims {
		health, _ := overlay.SplitHealth(c.Record.Health)
		isServing := health == "" || health == overlay.HealthHealthy
		if !isServing || !n.canTakeOver(c.Record.Owner) {
			continue
		}

		for _, name := range slices.Concat(c.Record.Names, c.Record.LongNames) {
			names[strings.ToLower(name)] = true
		}
	}
	return names
}

// lastRoles warns about the duties that no other node can take over.
func (n Node) lastRoles() (warnings []string) {
	managers := n.Cluster.Managers()
	othersUp := 0
	for _, m := range managers {
		if n.isOtherUp(m.ID) {
			othersUp++
		}
	}
	if n.Cluster.Nodes[n.Self].Role == overlay.Manager && othersUp <= len(managers)/2 {
		warnings = append(warnings, fmt.Sprintf(
			"the managers have no quorum without %s, so floating IPs and changes to the cluster stop while that host is down; see `heddle node ls`",
			n.name()))
	}

	relays := overlay.Relays(n.Cluster.Nodes)
	if slices.Contains(relays, n.Self) && !slices.ContainsFunc(relays, n.isOtherUp) {
		warnings = append(warnings, fmt.Sprintf(
			"%s is the only working relay, so relayed traffic of nodes behind NAT stops while that host is down", n.name()))
	}

	for _, e := range n.Cluster.EgressIPs {
		if e.Node == n.Self {
			warnings = append(warnings, fmt.Sprintf(
				"%s is the fixed gateway of egress IP %s, whose traffic is dropped while that host is down", n.name(), e.Name))
		}
	}
	return warnings
}
