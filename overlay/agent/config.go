package agent

import (
	"context"
	"crypto/ed25519"
	"log/slog"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// Facts gives the newest facts and signals when there are newer ones.
type Facts interface {
	Facts() *overlay.Facts
	Changed() <-chan struct{}
}

// Control asks the managers for what must be agreed.
type Control interface {
	// Grant leases addresses of a network, by name, ID or prefix, to this node: want more of
	// each family, and the addresses named. It is safe to repeat. Who lends a network its addresses
	// is told the MAC that is to be behind them, where that is not zero.
	Grant(ctx context.Context, network string, want int, addrs []netip.Addr,
		mac overlay.MAC) (NetworkLeases, error)
	// Move is Grant for the addresses of a virtual machine on another node, which detaches it.
	Move(ctx context.Context, network overlay.NetworkID, vm string,
		addrs []netip.Addr) (NetworkLeases, error)
	// Hear waits for a moment for the facts of a network that was granted.
	Hear(ctx context.Context, network overlay.NetworkID)
	// Refill is Grant for the reserve: it gives nothing where few addresses are left.
	Refill(ctx context.Context, network overlay.NetworkID) (NetworkLeases, error)
	// Enter makes this node a participant of a network without an address.
	Enter(ctx context.Context, network overlay.NetworkID) (NetworkLeases, error)
	// Release gives addresses back, by a signed overlay.Release.
	Release(ctx context.Context, s overlay.Signed) (NetworkLeases, error)
}

// NetworkLeases is the managers' answer: the network and all its leases at a revision.
type NetworkLeases struct {
	Network  overlay.Network                   `json:"network"`
	Leases   map[overlay.NodeID]overlay.Signed `json:"leases"`
	Revision uint64                            `json:"revision"`
}

// Peers spreads this node's records and collects the others'.
type Peers interface {
	// Publish tells every participant and returns those that have not acknowledged when ctx
	// ends. It returns at once when all have.
	Publish(ctx context.Context, network overlay.NetworkID, records []overlay.Signed,
		lease overlay.Signed) ([]overlay.NodeID, error)
	// Skip notes that this node says nothing more under the versions from one to another.
	Skip(network overlay.NetworkID, from, to overlay.Version)
	// Sync fetches what this node lacks of the network from its participants.
	Sync(ctx context.Context, network overlay.NetworkID, lease overlay.Signed) error
	// SetParticipants says who takes part in the networks that this node follows.
	SetParticipants(networks map[overlay.NetworkID][]overlay.NodeID, managers []overlay.NodeID)
	// Claims are the live endpoints of a network, this node's own included.
	Claims(overlay.NetworkID) []*overlay.Claim
	// Suspended are the nodes that are taken for dead, and since when.
	Suspended() map[overlay.NodeID]time.Time
	// Stated is the highest version of this node's own records that others held before Publish had
	// it.
	Stated(overlay.NetworkID) overlay.Version
	Nodes() map[overlay.NodeID]overlay.NodeRecord
	// Revision numbers what Claims and Nodes answer. Applied says that the kernel has what
	// stood at a revision, so that others may rely on it.
	Revision() uint64
	Applied(revision uint64)
	Changed() <-chan struct{}
}

// Tunnels are this node's WireGuard devices, as a plan needs them.
type Tunnels interface {
	Tunnels() plan.Tunnels
	Changed() <-chan struct{}
}

// Datapath brings the kernel to a wanted state and answers what it holds.
type Datapath interface {
	Set(datapath.Config) (generation uint64)
	// Wait returns when all of the owners' objects of that generation stand, or the error of
	// the first that can't.
	Wait(ctx context.Context, generation uint64, owners ...datapath.Owner) error
	// Inode is the inode of the namespace at path, "" being the host's own.
	Inode(path string) (uint64, error)
	// LinkNames lists the interfaces in a namespace.
	LinkNames(ns datapath.NS) ([]string, error)
	// LinkOf is an owner's link that is up in the namespace at path, and that namespace, by a path
	// that lasts as long as it does. While there is no such link yet, the namespace comes with the
	// error.
	LinkOf(path string, owner datapath.Owner) (ns datapath.NS, link string, err error)
	// Routes are the destinations that the host routes, heddle's own left out.
	Routes() ([]netip.Prefix, error)
	// Listen reports who in a network says that it has an address, until ctx ends. It begins with a
	// zero value, from when on nothing is missed.
	Listen(ctx context.Context, at datapath.ListenPoint, heard func(datapath.Announced)) error
	// Unclaimed is an error where a machine on the segment of the host's link has the address.
	Unclaimed(link string, ip netip.Addr) error
	// Bound are the ports that the host's programs listen at, and Program names who has one, ""
	// where that can't be told.
	Bound() ([]datapath.Port, error)
	Program(p datapath.Port) string
	// Err is why an owner's objects are not as wanted, or nil.
	Err(datapath.Owner) error
	// Obstacles are what other programs' firewalls on this host drop: frames of other nodes to
	// the data-path port and, with egress, what workloads send out. One line each, with what to
	// type.
	Obstacles(egress bool, ports ...uint16) []string
}

// Processes tells of the end of processes, for workloads that live as long as one.
type Processes interface {
	// Started is a stamp that tells a process from a later one with the same PID.
	Started(pid int) (uint64, error)
	// Ended returns nil once the process is gone, or ctx's error.
	Ended(ctx context.Context, pid int, started uint64) error
}

// Workloads looks into the namespaces of workloads. The zero NS is the host's own.
type Workloads interface {
	// Probe returns nil when what is at an address in a namespace passes a check before ctx ends,
	// else what is wrong with it.
	Probe(ctx context.Context, ns datapath.NS, h overlay.Health, at netip.AddrPort) error
	// Connected says whether a TCP connection stands in a namespace that has one of the addresses
	// at its end there, or a UDP packet waits there to be read. Its error is NotFound where the
	// namespace is gone, and another where that can't be seen.
	Connected(ns datapath.NS, ips []netip.Addr) (bool, error)
}

// Config is what an agent works with. All fields are required.
type Config struct {
	Self overlay.NodeID
	Name string
	Key  ed25519.PrivateKey
	Boot string // names this run of the kernel: namespaces of another are gone
	// this host's own address for the data path, where others call it otherwise; else zero
	Underlay  netip.Addr
	Facts     Facts
	Control   Control
	Peers     Peers
	Tunnels   Tunnels
	Datapath  Datapath
	Processes Processes
	Workloads Workloads
	Drivers   Drivers
	Resolver  Resolver
	Store     Store
	Random    func([]byte) // fills the slice with random bytes
	Log       *slog.Logger
}
