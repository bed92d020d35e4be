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
	ManagerStatus string // "Leader", "Reachable", "Unreachable", or empty for a worker
	Version       string
	Number        uint32
	// Encryption is the WireGuard implementation: "kernel" or "wireguard-go".
	Encryption string            `json:",omitempty"`
	Self       bool              `json:",omitempty"`
	Labels     map[string]string `json:",omitempty"`
	// FastPath is "second stage", or else "first stage" or "off" followed by a colon and the
	// reason. If some nodes are limited to the first stage, "second stage: except" names them.
	FastPath string `json:",omitempty"`
}

// Complete fills in the fields that come from the node record.
func (r *NodeRow) Complete(record NodeRecord) {
	if r.FastPath = record.FastPath; record.WireGuard != nil {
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

// NetworkUpdate changes the mutable settings of a network.
type NetworkUpdate struct {
	Name       string            `json:"name,omitempty"`       // new name; level 5
	Labels     map[string]string `json:"labels,omitempty"`     // labels to set
	DropLabels []string          `json:"dropLabels,omitempty"` // labels to remove
	Subnets    []Subnet          `json:"subnets,omitempty"`    // subnets to add
	// Parents sets parent interfaces of a shared network, by node name or ID.
	Parents  Parents   `json:"parents,omitempty"`
	Allow    Allowance `json:"allow,omitzero"`    // entries to add; level 6
	Disallow Allowance `json:"disallow,omitzero"` // entries to remove

	Multicast MulticastUpdate `json:"multicast,omitzero"` // level 10
}

// ClusterUpdate changes the mutable parameters of a cluster.
type ClusterUpdate struct {
	AddPools []netip.Prefix `json:"addPools,omitempty"` // subnet pools to add
	// Publishable replaces the ports that workers may publish, unless it is nil. Level 6.
	Publishable PortList `json:"publishable,omitzero"`
	// RotateKeys and RotateCA replace the rotation intervals, unless they are 0. Level 7.
	RotateKeys Cycle `json:"rotateKeys,omitzero"`
	RotateCA   Cycle `json:"rotateCA,omitzero"`
	// TransitSubnet replaces the subnet of the nodes' IPv4 transit addresses. Level 10.
	TransitSubnet netip.Prefix `json:"transitSubnet,omitzero"`
	// ReadOnlyWorkers replaces the setting of the same name, unless it is nil. Level 10.
	ReadOnlyWorkers *bool `json:"readOnlyWorkers,omitempty"`
}

// IPAMRow is a network's address configuration, in Docker's format.
type IPAMRow struct {
	Driver string `json:",omitempty"` // the IPAM plugin, if any
	Config []IPAMConfigRow
}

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
	return ServiceName{r.ID, r.Name, r.NetworkID, r.Network}
}

// BackendRow describes a service's backend, as seen by the responding node.
type BackendRow struct {
	Endpoint EndpointID
	Workload string
	Node     string // node name
	NodeID   NodeID
	IPs      []netip.Addr
	Used     bool // the backend is active: it is in DNS and receives new connections
	// Out is why the backend is inactive: "starting", "unhealthy", "leaving", "draining" or
	// "suspended".
	Out    string    `json:",omitempty"`
	Detail string    `json:",omitempty"` // details reported by the backend's node
	Since  time.Time `json:",omitzero"`  // when Out, or an active backend's health, last changed

	// Connections counts the connections and UDP flows that workloads on the responding node have
	// opened to this backend through the virtual IP, since its rule there was last written. It
	// excludes traffic from published ports. The managers do not collect it.
	Connections uint64
}

// TokenRow is a join token without its secret.
type TokenRow struct {
	ID      string
	Role    Role
	Created time.Time
	Expires time.Time `json:",omitzero"` // zero for never
	Uses    int       // remaining uses; -1 for unlimited
}

// TokenRequest creates a join token.
type TokenRequest struct {
	Role Role `json:"role"`
	// TTL defaults to 24 h for workers and 1 h for managers. With 0, the token never expires.
	TTL *time.Duration `json:"ttl,omitempty"`
	// Uses defaults to unlimited for workers and 1 for managers. 0 means unlimited.
	Uses *int `json:"uses,omitempty"`
}

// TokenReply contains a new join token. The token cannot be retrieved again.
type TokenReply struct {
	Row   TokenRow `json:"row"`
	Token string   `json:"token"`
	Join  string   `json:"join"` // the command to run on the joining host
}

// NodeUpdate changes a node's settings.
type NodeUpdate struct {
	Role         Role         `json:"role,omitempty"`
	Availability Availability `json:"availability,omitempty"`

	Labels     map[string]string `json:"labels,omitempty"`     // labels to set; level 8
	DropLabels []string          `json:"dropLabels,omitempty"` // labels to remove; level 8

	// The remaining fields apply only to the node that receives the request.

	// AdvertiseAddr is the IP address or interface at which other nodes reach this one.
	AdvertiseAddr string `json:"advertiseAddr,omitempty"`
	// Nodes lists new addresses of other nodes, for when all addresses have changed and the nodes
	// cannot find each other.
	Nodes []netip.Addr `json:"nodes,omitempty"`
}

// ChangesRow reports whether u changes the node's entry in the cluster state.
func (u NodeUpdate) ChangesRow() bool {
	return u.Role != "" || u.Availability != "" || len(u.Labels)+len(u.DropLabels) > 0
}

// MovesNode reports whether u changes node addresses.
func (u NodeUpdate) MovesNode() bool { return u.AdvertiseAddr != "" || len(u.Nodes) > 0 }

// InitRequest creates a cluster with this node as its first manager. Without an advertise address,
// the only global address of a physical device is used. If there are several, the error lists them.
type InitRequest struct {
	AdvertiseAddr string `json:"advertiseAddr,omitempty"` // IP address or interface
	ListenAddr    string `json:"listenAddr,omitempty"`    // IP address; default: all
	// DataPathAddr is an IP address or interface. It defaults to the advertise address.
	DataPathAddr   string         `json:"dataPathAddr,omitempty"`
	DataPathPort   uint16         `json:"dataPathPort,omitempty"` // default 4789
	Pools          []netip.Prefix `json:"pools,omitempty"`
	PoolMaskLength int            `json:"poolMaskLength,omitempty"` // for the IPv4 pools
	Autolock       bool           `json:"autolock,omitempty"`       // encrypt manager state at rest
	// TransitSubnet holds the nodes' IPv4 transit addresses. The default is 247.104.0.0/16.
	TransitSubnet netip.Prefix `json:"transitSubnet,omitzero"`
}

// JoinRequest joins this node to a cluster.
type JoinRequest struct {
	Managers      []string     `json:"managers"` // HOST[:PORT]
	Token         string       `json:"token"`
	AdvertiseAddr string       `json:"advertiseAddr,omitempty"`
	ListenAddr    string       `json:"listenAddr,omitempty"`
	DataPathAddr  string       `json:"dataPathAddr,omitempty"`
	Availability  Availability `json:"availability,omitempty"`
}

// MemberReply is the response to an init or join request.
type MemberReply struct {
	Node NodeID `json:"node"`
	Role Role   `json:"role"`
	Join string `json:"join,omitempty"` // after init: the command to run on other hosts
	// UnlockKey unlocks the managers after a restart. It is set if init enabled autolock.
	UnlockKey string `json:"unlockKey,omitempty"`

	Warnings []string `json:"warnings,omitempty"` // remaining problems, each with a remedy
}

// Status is the responding node's own status, as shown by `heddle status`.
type Status struct {
	Version   string
	Member    bool
	Cluster   string `json:",omitempty"`
	Node      NodeID `json:",omitempty"`
	Name      string
	Role      Role         `json:",omitempty"`
	Addr      string       `json:",omitempty"`
	DataPath  string       `json:",omitempty"`
	FastPath  string       `json:",omitempty"` // as in NodeRow
	Ports     []PortStatus `json:",omitempty"`
	Revision  uint64
	Level     int `json:",omitempty"` // the cluster's feature level, as known to this node
	Managers  []ManagerStatus
	Peers     []PeerStatus
	Networks  int
	Endpoints []Endpoint
	Keys      []KeyRow          `json:",omitempty"` // the cluster's keys; level 7
	Problems  []string          `json:",omitempty"` // one line each, with a remedy
	Counters  map[string]uint64 `json:",omitempty"` // rejected records and frames, and drift
	// ReadOnlyWorkers is set if only managers may change networks and services.
	ReadOnlyWorkers bool `json:",omitempty"`
}

// Copy is a node's cached view of the cluster, which may be stale. A worker has only its own
// networks, and a manager has all.
type Copy struct {
	Revision  uint64
	Age       time.Duration // since the last contact with a manager; -1 if none since startup
	Networks  []NetworkRow
	Nodes     []NodeRow
	Endpoints []Endpoint
	Services  []ServiceRow
}

// PortStatus is a port this node listens on.
type PortStatus struct {
	Port  uint16
	Proto string // "tcp", "udp", "tcp+udp"
	Use   string
}

// ManagerStatus is this node's view of one manager.
type ManagerStatus struct {
	Name      string
	Addr      string
	Leader    bool
	Following bool   // this node receives the cluster state from it
	Error     string `json:",omitempty"`
}

// PeerStatus is this node's gossip view of another node.
type PeerStatus struct {
	Node  NodeID
	Name  string
	Addr  string
	State string // "alive", "suspect", "dead", "unknown"
	// Suspended is when the node was found dead and unresponsive to probes, which makes its
	// workloads the last resort in DNS and load balancing.
	Suspended time.Time     `json:",omitzero"`
	LastProbe time.Time     `json:",omitzero"`
	RTT       time.Duration // round-trip time of the last probe
	// Path is set if this node or the peer is behind NAT, and they share an encrypted network.
	Path PeerPath `json:",omitzero"`
}
