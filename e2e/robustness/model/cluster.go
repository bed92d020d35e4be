// Package model describes what a user expects of a cluster. It is the pure half of the robustness
// test: it draws a plan of events from a seed, follows their effects, and says which packets must
// and must not arrive. It is written from the manual, and shares no code with the product.
package model

import (
	"maps"
	"slices"
)

// The hosts of every run.
var (
	Nodes       = []string{"n1", "n2", "n3", "n4", NATedNode}
	DockerNodes = []string{"n2", "n4"}
)

// NATedNode is the worker behind a NAT router.
const NATedNode = "n5"

// The networks of every run. Compose creates and removes the third.
const (
	Blue  = "blue"
	Green = "green"
	Shop  = "shop"
)

// Cluster is the state that the user has asked for, together with the current faults.
type Cluster struct {
	Features  Features
	Hosts     map[string]Host
	Networks  map[string]Network
	Workloads map[string]Workload
	Services  map[string]Service
	FullDisk  string // the host that cannot write its state, if any

	hasBackup bool // a backup exists that all nodes would still accept
	// beforeFault is the state when the current faults began. Impaired nodes may still hold it.
	beforeFault   *Cluster
	catchingUp    bool   // a node is fetching the others' endpoints
	savedFirewall string // the host that has saved its ruleset, if any
}

// Host is a node.
type Host struct {
	Manager bool
	Old     bool // runs the latest release instead of this build
	Drained bool
	Locked  bool // its daemon waits for `heddle unlock`
	Fault   Fault
	Peer    string // the other node, if the fault affects only a pair

	// These last until the repair.
	Removed          bool // from the cluster, without having heard of it
	lostRecords      bool // so that only its kernel may know the impaired hosts' workloads
	changedSinceLoss bool // it has had to change its kernel without those records
}

// Fault is what is wrong with a host.
type Fault string

const (
	Healthy       Fault = ""
	DaemonStopped Fault = "stopped"
	PoweredOff    Fault = "off"
	Partitioned   Fault = "partitioned"
	Lossy         Fault = "lossy"

	PairPartitioned  Fault = "partitioned from its peer"
	VXLANBlocked     Fault = "no VXLAN to its peer"
	WireGuardBlocked Fault = "no WireGuard to its peer"
)

// Network is an overlay network.
type Network struct {
	Encrypted     bool
	SecondSubnet  bool
	Multicast     bool
	MulticastRate string // "" for the default
	Policy        Policy
	Egress        Egress
}

// Egress is a network's egress IP.
type Egress struct {
	Gateway string // a node, Floating, or "" if there is no egress IP
	Tag     string // "" selects all workloads
}

// Floating is the gateway of an egress IP that uses a floating IP.
const Floating = "floating"

// Kind is the way in which a workload was attached.
type Kind string

const (
	Namespace    Kind = "namespace"     // heddle created its namespace
	OwnNamespace Kind = "own namespace" // attach --netns
	Container    Kind = "container"     // docker run --network
	Attached     Kind = "attached"      // attach --container
	Replica      Kind = "replica"       // docker compose up
	VM           Kind = "vm"            // attach --tap
	Device       Kind = "device"        // a laptop with wg-quick
)

// InDocker reports whether workloads of this kind are Docker containers.
func (k Kind) InDocker() bool { return k == Container || k == Attached || k == Replica }

// Workload is something that runs in one or two networks.
type Workload struct {
	Kind      Kind
	Host      string
	Stopped   bool
	Rebooted  bool               // its host has rebooted since a command last named it
	Endpoints map[string]Options // by network
	// BypassesEgress is set once a command has warned that its egress IP does not apply.
	BypassesEgress bool
	Bridge         string // the one of Docker's own that the container is also on, or ""
	ProxyIn        string // the network in which it has asked for Traefik's routes, or ""

	// The lifecycle of a container.
	HasRestartPolicy bool
	Stranded         bool // it is stopped, and starts as soon as its host is up and active
	Health           Health
	Stopping         bool // it was sent its stop signal, and still runs
}

// Health is the result of a container's health check, or "" if it has none.
type Health string

const (
	Passing Health = "passing"
	Failing Health = "failing"
)

// Options are the settings of an endpoint. Empty means not set.
type Options struct {
	Tag     string // several are joined with "+"
	Service string
	Rate    string // outbound limit
	Port    string // published on its host
	IP      string // in the second subnet
}

// Service is a virtual IP in one or two networks.
type Service struct {
	Networks     []string // the first one serves the published port
	TCPOnly      bool     // declares its port, so that the virtual IP forwards nothing else
	Port         string   // published on all nodes, or on IngressNodes
	IngressNodes []string
	Unpublished  bool // the port was removed
	Allowlist    bool
	// SecondAllowlist is Allowlist in the second network, where it matters once the port moves there.
	SecondAllowlist bool
	// ClosesConnections is set if it has --close-after.
	ClosesConnections bool

	mayBeClosed bool // its port is being removed and published again
}

// New returns the cluster with which a run starts.
func New(features Features) *Cluster {
	c := &Cluster{
		Features: features,
		Hosts:    map[string]Host{},
		Networks: map[string]Network{
			Blue:  {Encrypted: features.Has(Encryption)},
			Green: {Encrypted: features.Has(Encryption) && !features.Has(PlainNetwork)},
			Shop:  {},
		},
		Workloads: map[string]Workload{},
		Services:  map[string]Service{},
	}

	managers := 3
	if features.Has(OneManager) {
		managers = 1
	}
	for i, name := range Nodes {
		c.Hosts[name] = Host{Manager: i < managers, Old: features.Has(Upgrade)}
	}
	return c
}

func (c *Cluster) clone() *Cluster {
	next := *c
	next.Hosts = maps.Clone(c.Hosts)
	next.Networks = maps.Clone(c.Networks)
	next.Services = maps.Clone(c.Services)
	next.Workloads = maps.Clone(c.Workloads)
	for name, w := range next.Workloads {
		w.Endpoints = maps.Clone(w.Endpoints)
		next.Workloads[name] = w
	}
	return &next
}

// edit changes one value of a map.
func edit[V any](m map[string]V, key string, change func(*V)) {
	v := m[key]
	change(&v)
	m[key] = v
}

// names returns the sorted keys whose values match.
func names[V any](m map[string]V, match func(V) bool) []string {
	var found []string
	for name, v := range m {
		if match(v) {
			found = append(found, name)
		}
	}
	slices.Sort(found)
	return found
}

// Networks returns the workload's networks in order of name.
func (w Workload) Networks() []string { return slices.Sorted(maps.Keys(w.Endpoints)) }

func (w Workload) in(network string) bool {
	_, ok := w.Endpoints[network]
	return ok
}

// Running returns the workloads that can send and receive.
func (c *Cluster) Running() []string { return names(c.Workloads, c.runs) }

func (c *Cluster) runs(w Workload) bool { return !w.Stopped && c.Hosts[w.Host].Fault != PoweredOff }

// Backends returns the running backends of a service in a network.
func (c *Cluster) Backends(service, network string) []string {
	return names(c.Workloads, func(w Workload) bool { return c.runs(w) && w.Endpoints[network].Service == service })
}

// InService reports whether a running workload is fit to serve, and so more than a last resort.
func (c *Cluster) InService(workload string) bool {
	w := c.Workloads[workload]
	return w.IsReady() && !c.Hosts[w.Host].Drained
}

// IsReady reports whether nothing in a workload's own lifecycle lowers its rank.
func (w Workload) IsReady() bool { return w.Health != Failing && !w.Stopping }

// Impaired returns the hosts that have a fault.
func (c *Cluster) Impaired() []string {
	return names(c.Hosts, func(h Host) bool { return h.Fault != Healthy })
}

// Managers returns all managers.
func (c *Cluster) Managers() []string { return names(c.Hosts, func(h Host) bool { return h.Manager }) }

// HealthyManagers returns the managers that can take a command.
func (c *Cluster) HealthyManagers() []string {
	return names(c.Hosts, func(h Host) bool { return h.Manager && h.Fault == Healthy })
}

// HasQuorum reports whether the cluster state can change.
func (c *Cluster) HasQuorum() bool { return 2*len(c.HealthyManagers()) > len(c.Managers()) }

func (c *Cluster) hasDrainedHost() bool {
	return len(names(c.Hosts, func(h Host) bool { return h.Drained })) > 0
}

// Upgraded reports whether all nodes run this build.
func (c *Cluster) Upgraded() bool {
	return len(names(c.Hosts, func(h Host) bool { return h.Old })) == 0
}

// Exists reports whether a network is certain to exist. Compose's may go with its last container.
func (c *Cluster) Exists(network string) bool {
	if network == Shop {
		return len(names(c.Workloads, func(w Workload) bool { return w.in(Shop) })) > 0
	}
	_, ok := c.Networks[network]
	return ok
}

// WaiveEgress records that a command has warned that a workload bypasses its egress IP.
func (c *Cluster) WaiveEgress(workload string) {
	edit(c.Workloads, workload, func(w *Workload) { w.BypassesEgress = true })
}
