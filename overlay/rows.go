package overlay

import (
	"net/netip"
	"time"
)

// The Row types are the results of list and inspect operations, both in the API and in the CLI's
// JSON output. They use Docker's field names where Docker has an equivalent.

// NodeRow describes a node, as listed by `heddle node ls`.
type NodeRow struct {
	ID            NodeID
	Name          string
	Addr          string // address of the control port
	Role          Role
	Status        string // "ready", "down" or "unknown", according to the responding manager
	Availability  Availability
	ManagerStatus string // "Leader", "Reachable", "Joining" (not a voter yet), "Unreachable", or empty for a worker
	Version       string
	Number        uint32
	// Encryption is the WireGuard implementation: "kernel" or "wireguard-go".
	Encryption string            `json:",omitempty"`
	Self       bool              `json:",omitempty"`
	Labels     map[string]string `json:",omitempty"`
	// FastPath is "second stage", or else "first stage" or "off" followed by a colon and the
	// reason. If some nodes are limited to the first stage, "second stage: except" names them.
	FastPath string `json:",omitempty"`
	// Host is the DNS name that the node advertises, if any. The address in Addr may then be outdated.
	Host string `json:",omitempty"`
	// Removal is set for an ephemeral node that is unreachable. Only the leader knows it.
	Removal *PendingRemoval `json:",omitempty"`
	// Level is the highest feature level that the node supports, or 0 if that is unknown.
	Level int `json:",omitempty"`
	// Hooks has the node's state in each of its hooks, by name. Only the leader knows it.
	Hooks map[string]NodeHook `json:",omitempty"`
}

// Complete fills in the fields that come from the node record.
func (r *NodeRow) Complete(record NodeRecord) {
	r.FastPath = record.FastPath
	r.Level = record.Hello.Level()
	if IsHostName(record.Host) {
		r.Host = record.Host
	}
	if record.WireGuard != nil {
		r.Encryption = record.WireGuard.Kind
	}
}

// NetworkRow describes a network, as shown by `heddle network ls` and `heddle network inspect`.
// Namespace, Bridge and Device refer to the responding node, and are empty if it is not a
// participant.
type NetworkRow struct {
	ID         NetworkID
	Name       string
	Driver     string
	Scope      string // "cluster" or "node"
	VNI        uint32
	IPAM       IPAMRow
	EnableIPv4 bool
	EnableIPv6 bool
	Internal   bool
	Encrypted  bool
	Labels     map[string]string
	Options    map[string]string
	// Parents maps node names to parent interfaces. The key "*" is the default.
	Parents      map[string]string `json:",omitempty"`
	Participants []ParticipantRow
	Endpoints    []Endpoint
	MTU          int `json:",omitempty"`
	Namespace    string
	Bridge       string
	Device       string
	// Multicast is set if the network carries multicast and broadcast between nodes. Each workload may
	// then send MulticastRate such packets per second.
	Multicast     bool `json:",omitempty"`
	MulticastRate int  `json:",omitempty"`
	// Allow lists the additional addresses that workloads can be allowed to use.
	Allow Allowance `json:",omitzero"`
	Notes []string  `json:",omitempty"` // warnings and caveats for the operator
	// Policy summarizes the network's policy, if it has one.
	Policy PolicySummary `json:",omitzero"`
}

// IPAMRow is a network's address configuration, in Docker's format.
type IPAMRow struct {
	Driver string `json:",omitempty"` // the IPAM plugin, if any
	Config []IPAMConfigRow
	// Options are the IPAM plugin's options.
	Options map[string]string `json:",omitempty"`
}

// IPAMConfigRow describes one subnet of a network, and how much of it is used.
type IPAMConfigRow struct {
	Subnet             netip.Prefix
	Gateway            netip.Addr            `json:",omitzero"`
	IPRange            netip.Prefix          `json:",omitzero"`
	AuxiliaryAddresses map[string]netip.Addr `json:",omitempty"`
	// Addresses is the number of addresses available to endpoints, capped at math.MaxUint64.
	Addresses uint64
	Leased    uint64 // addresses leased to nodes
	InUse     uint64 // addresses used by endpoints
}

// ParticipantRow is a node with a lease in the network.
type ParticipantRow struct {
	Node   NodeID
	Name   string
	Leased int // number of leased addresses, counting one family
}

// ServiceRow describes a service, as shown by `heddle service ls` and `heddle service inspect`.
type ServiceRow struct {
	ID        ServiceID
	Name      string
	NetworkID NetworkID
	Network   string // network name
	Mode      EndpointMode
	VIPs      []netip.Addr
	Ports     []ServicePort
	Publish   []Publish // with dynamic ports allocated
	Selector  map[string]string
	Health    Health
	Labels    map[string]string
	Created   uint64 // Raft index
	Updated   uint64 // Raft index of its last change
	Backends  []BackendRow
	Aliases   []string     `json:",omitempty"`
	External  []netip.Addr `json:",omitempty"` // of an external service, which has no backends
	// IngressNodes names the nodes that open the ingress ports. If it is empty, every node does.
	IngressNodes []string `json:",omitempty"`
	// PublishClosed is set if no node serves the ports in Publish, because the network is internal.
	PublishClosed bool `json:",omitempty"`
	// Kept lists the nodes on which a published port does not forward to the service. It is
	// reported when the ports are first published.
	Kept   []KeptPort `json:",omitempty"`
	Policy Policy     `json:",omitzero"`
	// AllowCounts are the responding node's counters. The managers do not collect them.
	AllowCounts AllowCounts `json:",omitzero"`
	// Warnings, in the reply to an update, names settings that are lost or apply in only one network.
	Warnings []string `json:",omitempty"`
}

// KeptPort is a published port that a process on a node already uses, and keeps.
type KeptPort struct {
	Node    string // node name
	Proto   string
	Port    uint16
	At      netip.Addr `json:",omitzero"` // listening address; zero for all
	Program string     // such as "sshd (PID 812)"; empty if unknown
}

// ServiceName returns the identifiers by which the service can be looked up.
func (r ServiceRow) ServiceName() ServiceName {
	return ServiceName{ID: r.ID, Name: r.Name, NetworkID: r.NetworkID, Network: r.Network}
}

// BackendRow describes a service's backend, as seen by the responding node.
type BackendRow struct {
	Endpoint EndpointID
	Workload string
	Node     string // node name
	NodeID   NodeID
	IPs      []netip.Addr
	Used     bool // the backend is active: it is in DNS and receives new connections
	// Out is why the backend is inactive or, with Used, only a last resort: "starting", "unhealthy",
	// "leaving", "draining", "suspended" or "cut off".
	Out    string    `json:",omitempty"`
	Detail string    `json:",omitempty"` // details reported by the backend's node
	Since  time.Time `json:",omitzero"`  // when Out, or an active backend's health, last changed
	// CutOff is set if the network's policy allows no client to reach the backend on the service's ports.
	CutOff bool `json:",omitempty"`

	// Connections counts the connections and UDP flows that workloads on the responding node have
	// opened to this backend through the virtual IP, since its rule there was last written. It
	// excludes traffic from published ports. The managers do not collect it.
	Connections uint64
}
