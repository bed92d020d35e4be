package overlay

import (
	"crypto/ed25519"
	"net/netip"
	"time"
)

// Role is a node's role in the cluster. Managers replicate the cluster state, and workers receive it.
type Role string

const (
	Manager Role = "manager"
	Worker  Role = "worker"
)

// Availability is a node's availability, as set by `heddle node update --availability`.
type Availability string

const (
	Active Availability = "active"
	Pause  Availability = "pause"
	Drain  Availability = "drain"
)

// Node is a node's entry in the cluster state.
type Node struct {
	ID   NodeID            `json:"id"`
	Name string            `json:"name"` // unique in the cluster
	Key  ed25519.PublicKey `json:"key"`
	// Number starts at 1 and is unique. It is not reused while this node is known.
	Number       uint32         `json:"number"`
	Role         Role           `json:"role"`
	Availability Availability   `json:"availability"`
	Control      netip.AddrPort `json:"control"`  // address of the control port
	Gossip       netip.AddrPort `json:"gossip"`   // address of the gossip port
	Identity     Signed         `json:"identity"` // a signed Identity
	Index        uint64         `json:"index"`    // Raft index of the last change
	// Labels are set by operators.
	Labels map[string]string `json:"labels,omitempty"`
	// SelfDrained is set if the node has drained itself, and may therefore activate itself.
	SelfDrained bool `json:"selfDrained,omitempty"`
}

// Identity permanently binds a node ID to a key and number. It is signed with the cluster's signing
// key and accompanies the node record.
type Identity struct {
	V int `json:"v"`
	Place
	Node   NodeID            `json:"node"`
	Key    ed25519.PublicKey `json:"key"`
	Number uint32            `json:"number"`
}

// Removal states that a node was permanently removed from the cluster. It is signed with the
// cluster's signing key, so any member can relay it.
type Removal struct {
	V int `json:"v"`
	Place
	Node  NodeID `json:"node"`
	Index uint64 `json:"index"` // Raft index of the removal
}

// NodeRecord is a node's description of itself, signed with its own key. It is the only source of
// FDB destinations, VTEP allowlist entries and MTUs.
type NodeRecord struct {
	V int `json:"v"`
	Place
	Node      NodeID         `json:"node"`
	Number    uint64         `json:"number"` // sequence number; a higher one supersedes it
	Name      string         `json:"name"`
	Control   netip.AddrPort `json:"control"`
	Gossip    netip.AddrPort `json:"gossip"`
	DataPath4 netip.Addr     `json:"data4,omitzero"` // VTEP for unencrypted networks
	DataPath6 netip.Addr     `json:"data6,omitzero"`
	// Private is the local address of a node behind 1:1 NAT. Several nodes may have the same one.
	Private netip.Addr `json:"private,omitzero"`
	// Host is the DNS name at which the node is reached, if it advertises one. Its other addresses may
	// then be outdated.
	Host string `json:"host,omitempty"`
	// Addrs lists further addresses at which the node listens, at most MaxAddrs of them. A peer uses
	// one only after the node has proven its identity there.
	Addrs []netip.Addr `json:"addrs,omitempty"`
	// AltSource is a second address from which this node accepts the peer's VXLAN packets. It is not
	// part of the signed record, and is set only for a peer that has proven a second address.
	AltSource netip.Addr `json:"-"`
	// MTU is the MTU of the interface that has the data-path address, or the path MTU to another node
	// if that is smaller. In that case, LinkMTU is the interface's.
	MTU     int `json:"mtu"`
	LinkMTU int `json:"linkMTU,omitempty"`
	// Routes lists the host's widest routes, at most MaxRoutes of them.
	Routes    []netip.Prefix `json:"routes,omitempty"`
	WireGuard *WireGuard     `json:"wireguard,omitempty"` // nil if the node cannot encrypt
	Hello     Hello          `json:"hello"`
	// Boot differs after each boot of the host. Older builds omit it, and relay but ignore it.
	Boot string `json:"boot,omitempty"`
	// GatewayTerms has the floating IPs of egress IPs that the node was the last to acquire, as far
	// as it knows. Each acquisition has a higher term than the previous one.
	GatewayTerms map[netip.Addr]uint64 `json:"gatewayTerms,omitempty"`
	// FastPath describes, for display, the fast path's stage and why the next stage is not active.
	FastPath string `json:"fastPath,omitempty"`
	// Metrics is zero if the node serves none. Older builds omit it, and relay but ignore it.
	Metrics MetricsListener `json:"metrics,omitzero"`
	// NoIPv6 is set if the node's kernel has no IPv6, so that it answers only IPv4 probes.
	NoIPv6 bool `json:"noIPv6,omitempty"`
	// Hooks lists the hooks that a manager can run. Older builds omit it, and run none.
	Hooks []string `json:"hooks,omitempty"`
}

// MetricsListener says where a node serves its Prometheus metrics.
type MetricsListener struct {
	Addr netip.Addr `json:"addr,omitzero"` // zero for all of the node's addresses
	Port uint16     `json:"port"`
	TLS  bool       `json:"tls,omitempty"`
}

// MaxRoutes is the maximum number of routes in a node record.
const MaxRoutes = 64

// MaxAddrs is the maximum number of further addresses in a node record.
const MaxAddrs = 4

// DataPath returns the node's VTEP address, preferring IPv4.
func (r NodeRecord) DataPath() netip.Addr {
	if r.DataPath4.IsValid() {
		return r.DataPath4
	}
	return r.DataPath6
}

// InterfaceMTU returns the MTU of the interface that has the data-path address.
func (r NodeRecord) InterfaceMTU() int { return max(r.MTU, r.LinkMTU) }

// SignedNode is a node record with the identity that its signature is verified against.
type SignedNode struct {
	Identity Signed `json:"identity"`
	Record   Signed `json:"record"`
}

// Params are the cluster-wide parameters, first set by `heddle init`.
type Params struct {
	DataPathPort uint16 `json:"dataPathPort"` // UDP port for unencrypted VXLAN
	// Pools are the IPv4 and IPv6 pools from which subnets are allocated automatically.
	Pools     []netip.Prefix `json:"pools"`
	PoolBits4 int            `json:"poolBits4"` // prefix length of an automatic IPv4 subnet
	PoolBits6 int            `json:"poolBits6"`
	// DataPath6 is set if unencrypted VXLAN uses an IPv6 underlay.
	DataPath6 bool `json:"dataPath6,omitempty"`

	// Publishable lists the ports on which workers may publish services. Managers may use any port.
	// Nil means DefaultPublishable.
	Publishable PortList `json:"publishable,omitzero"`

	// RotateKeys is the rotation interval of the signing and gossip keys, and RotateCA that of the
	// CA. The CA is not rotated if RotateCA is zero.
	RotateKeys Cycle `json:"rotateKeys,omitzero"`
	RotateCA   Cycle `json:"rotateCA,omitzero"`

	// TransitSubnet holds the nodes' IPv4 transit addresses. If unset, it is 100.64.0.0/16.
	TransitSubnet netip.Prefix `json:"transitSubnet,omitzero"`

	// ReadOnlyWorkers reserves all changes to networks and services for managers.
	ReadOnlyWorkers bool `json:"readOnlyWorkers,omitempty"`

	// ElectionTimeout is how long the managers wait for their leader, and the leader for a quorum. Zero
	// means DefaultElectionTimeout.
	ElectionTimeout time.Duration `json:"electionTimeout,omitempty"`
}
