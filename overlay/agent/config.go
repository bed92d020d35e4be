package agent

import (
	"context"
	"crypto/ed25519"
	"log/slog"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/observer"
	"github.com/heddle-net/heddle/overlay/paths/pair"
	"github.com/heddle-net/heddle/overlay/plan"
)

// ClusterStateSource provides the latest cluster state and signals when it changes.
type ClusterStateSource interface {
	State() *overlay.ClusterState
	Changed() <-chan struct{}
}

// Control is the agent's client for the managers.
type Control interface {
	// Grant leases addresses to this node: want more of each family, plus addrs. The network is a
	// name, an ID or an ID prefix. A non-zero mac is passed to the network's IPAM plugin. Grant is

	// safe to retry.
	Grant(ctx context.Context, network string, want int, addrs []netip.Addr,
		mac overlay.MAC) (NetworkLeases, error)

	// Move is like Grant for the addresses of a virtual machine on another node. That node detaches
	// the VM.
	Move(ctx context.Context, network overlay.NetworkID, vm string,
		addrs []netip.Addr) (NetworkLeases, error)

	// AwaitNetwork waits briefly for the cluster state to include a network that was just granted.
	AwaitNetwork(ctx context.Context, network overlay.NetworkID)

	// Refill is like Grant for spare addresses. It grants none if the network is nearly full.
	Refill(ctx context.Context, network overlay.NetworkID) (NetworkLeases, error)

	// Enter makes this node a participant of a network without leasing any addresses.
	Enter(ctx context.Context, network overlay.NetworkID) (NetworkLeases, error)

	// Release returns the addresses listed in a signed overlay.Release.
	Release(ctx context.Context, s overlay.Signed) (NetworkLeases, error)
}

// NetworkLeases is a network and all of its leases at one revision.
type NetworkLeases struct {
	Network  overlay.Network                   `json:"network"`
	Leases   map[overlay.NodeID]overlay.Signed `json:"leases"`
	Revision uint64                            `json:"revision"`
	Digest   string                            `json:"digest,omitempty"` // of the history up to Revision, if known
}

// Peers distributes this node's records and collects those of other nodes.
type Peers interface {
	// Publish sends records to every participant. It returns when all have acknowledged them or ctx
	// is done, and lists the nodes that have not.
	Publish(ctx context.Context, network overlay.NetworkID, records []overlay.Signed,
		lease overlay.Signed) ([]overlay.NodeID, error)

	// PublishToParticipants is like Publish, but waits only for the participants that are not in except.
	PublishToParticipants(ctx context.Context, network overlay.NetworkID, records []overlay.Signed,
		lease overlay.Signed, except []overlay.NodeID) ([]overlay.NodeID, error)

	// Resume is like Publish for records from before a restart, which only go to peers that lack them.
	Resume(network overlay.NetworkID, records []overlay.Signed, lease overlay.Signed) error

	// Skip declares that this node will publish no more records in the range of versions.
	Skip(network overlay.NetworkID, from, to overlay.Version)

	// Sync fetches the network's missing records from its participants.
	Sync(ctx context.Context, network overlay.NetworkID, lease overlay.Signed) error

	// SetParticipants sets the participants of the networks that this node tracks.
	SetParticipants(networks map[overlay.NetworkID][]overlay.NodeID, managers []overlay.NodeID)

	// Claims returns the live endpoints of a network, including the local ones.
	Claims(overlay.NetworkID) []*overlay.Claim

	// Tombstone returns the record that has deleted an endpoint of a cluster network, or nil.
	Tombstone(overlay.NetworkID, overlay.NodeID, overlay.EndpointID) *overlay.Record

	// Knows reports whether Claims covers an owner's endpoints, as of some point in time.
	Knows(network overlay.NetworkID, owner overlay.NodeID) bool

	// Removed reports whether a node's removal is known, which may be before the cluster state has it.
	Removed(overlay.NodeID) bool

	// Suspended returns the unreachable nodes and the time at which each became so.
	Suspended() map[overlay.NodeID]time.Time

	// PeerRoutes returns the routes to other nodes that differ from the assumed ones.
	PeerRoutes() map[overlay.NodeID]pair.Use

	// RoundTrip returns the longest round-trip time to any peer.
	RoundTrip() time.Duration

	// PriorVersion returns the highest version of this node's records that peers held before it was
	// passed to Publish.
	PriorVersion(overlay.NetworkID) overlay.Version

	// Nodes returns the latest node record of each node.
	Nodes() map[overlay.NodeID]overlay.NodeRecord
	// NodesVersion changes whenever the result of Nodes or PeerRoutes does.
	NodesVersion() uint64

	// Revision identifies the current results of Claims and Nodes. Applied reports that a revision
	// is programmed into the kernel, so that peers may rely on it.
	Revision() uint64
	Applied(revision uint64)

	// Changed signals that the results of the other methods may have changed.
	Changed() <-chan struct{}
}

// Tunnels provides the state of this node's WireGuard devices.
type Tunnels interface {
	Tunnels() plan.Tunnels
	Changed() <-chan struct{}
}

// Datapath reconciles the kernel with a desired state and inspects the host.
type Datapath interface {
	// Set replaces the desired state.
	Set(datapath.Config) (generation uint64)

	// Wait returns when all of the owners' objects in that generation exist, or returns the error
	// of the first one that cannot be created.
	Wait(ctx context.Context, generation uint64, owners ...datapath.Owner) error

	// Inode returns the inode of the namespace at path. An empty path means the host's.
	Inode(path string) (uint64, error)

	// LinkNames lists the interfaces in a namespace.
	LinkNames(ns datapath.NS) ([]string, error)

	// LinkOf returns the owner's link that is up in the namespace at path, and the namespace under
	// a path that stays valid for its lifetime. If there is no such link yet, it returns the
	// namespace together with the error.
	LinkOf(path string, owner datapath.Owner) (ns datapath.NS, link string, err error)

	// Routes returns the destinations of the host's routes, excluding heddle's.
	Routes() ([]netip.Prefix, error)

	// Listen reports address announcements in a network until ctx is done. It first reports a zero
	// value, after which no announcement is missed.
	Listen(ctx context.Context, at datapath.ListenPoint, report func(datapath.Announced)) error

	// Announce tells a network's local workloads that ip is at mac.
	Announce(at datapath.ListenPoint, ip netip.Addr, mac datapath.MAC) error

	// CheckAddressConflict returns an error if another machine on the link's segment uses the address.
	CheckAddressConflict(link string, ip netip.Addr) error

	// ListeningPorts returns the ports that host processes listen on. If among is not empty, it
	// checks only those ports.
	ListeningPorts(among ...datapath.PortForward) ([]datapath.Port, error)

	// ProcessOnPort returns the name of the process that listens on a port, or "" if it is unknown.
	ProcessOnPort(p datapath.Port) string

	// Err returns the reason why an owner's objects could not be reconciled, or nil.
	Err(datapath.Owner) error

	// FirewallProblems describes host firewall rules that drop traffic to the data-path ports or, if
	// egress is set, from workloads. Each line includes a suggested fix.
	FirewallProblems(egress bool, ports ...uint16) []string
}

// Processes watches the processes whose exit detaches a workload.
type Processes interface {
	// Started returns a start time that distinguishes a process from a later one with its PID.
	Started(pid int) (uint64, error)
	// Ended returns nil once the process has exited, or ctx's error.
	Ended(ctx context.Context, pid int, started uint64) error
}

// Workloads inspects the namespaces of workloads. The zero NS is the host's.
type Workloads interface {
	// Probe runs one health check against an address in a namespace. It returns nil if the check
	// passes before ctx is done.
	Probe(ctx context.Context, ns datapath.NS, h overlay.Health, at netip.AddrPort) error

	// Connected reports whether a namespace has an established TCP connection or an unread UDP
	// packet on one of the local addresses. The error is NotFound if the namespace is gone.
	Connected(ns datapath.NS, ips []netip.Addr) (bool, error)

	// Listeners returns the sockets with which a namespace listens for "tcp" or "udp".
	Listeners(ns datapath.NS, proto string) ([]datapath.Listener, error)

	// Unsent returns the number of bytes that closed TCP connections on the local addresses have yet
	// to deliver, or 0 if a process still has a connection open.
	Unsent(ns datapath.NS, ips []netip.Addr) (int, error)

	// WatchConnections follows the TCP connections on the local addresses. It keeps the namespace alive until
	// the result is closed. The error is NotFound if the namespace is gone.
	WatchConnections(ns datapath.NS, ips []netip.Addr) (ConnectionWatch, error)

	// HasGuestStopped reports whether a guest has used a tap that no hypervisor has open any more.
	HasGuestStopped(name string) (bool, error)

	// WatchRouting returns a namespace that calls changed whenever its last reading may be outdated.
	// It does not block.
	WatchRouting(ns datapath.NS, changed func()) observer.Namespace

	// ForeignRoutes returns the routes that others have added to a namespace, if it exists.
	ForeignRoutes(ns datapath.NS) ([]datapath.Route, error)
}

// Config holds the agent's dependencies. Fields are required unless their comments say otherwise.
type Config struct {
	Self overlay.NodeID
	Name string
	Key  ed25519.PrivateKey
	Boot string // kernel boot ID; namespaces from another boot are gone
	// Underlay is the host's local data-path address if the node is behind NAT, or else zero.
	Underlay netip.Addr
	NoIPv6   bool // the kernel has no IPv6

	Cluster ClusterStateSource
	Control Control
	Peers   Peers

	// HostAddrs optionally returns the host's own addresses, in a stable order.
	HostAddrs func() ([]netip.Addr, error)
	// Postpone optionally reports whether the node is overloaded. A change of the cluster state is then
	// planned when Peers next signals a change, which it must do.
	Postpone func() bool

	Tunnels   Tunnels
	Devices   plan.DeviceHub
	Paths     Paths  // nil if the node is not in a cluster
	Prober    Prober // nil if the node is not in a cluster
	Datapath  Datapath
	Processes Processes
	Workloads Workloads
	StandIn   StandIn // optional
	Drivers   Drivers
	Resolver  Resolver
	Store     Store

	Random func([]byte) // fills the slice with random bytes
	Log    *slog.Logger
}
