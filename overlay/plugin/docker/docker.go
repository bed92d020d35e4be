// Package docker implements Docker's remote network driver and remote IPAM driver protocols. Driver
// serves both on one socket. Plugin is a client of third-party drivers, which node-local networks
// can use.
//
// The package never calls the Docker engine, and no request that the engine makes at startup waits
// for a manager. See DESIGN.md.
package docker

import (
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const (
	// DefaultSocket is where the engine looks for the driver named heddle.
	DefaultSocket = "/run/docker/plugins/heddle.sock"
	// OptionID is the network and IPAM driver option that maps a Docker network to a heddle
	// network.
	OptionID = "heddle.id"
	// OptionMAC is the endpoint option for a MAC address that the engine does not pass on itself.
	OptionMAC = "heddle.mac-address"
	// LabelNetwork marks a network that was created through Docker. Its value is the Docker network
	// ID.
	LabelNetwork = overlay.LabelDockerNetwork
	// LabelAutoSubnets lists, until a network has its name, the subnets that heddle chose for it.
	LabelAutoSubnets = "docker.auto-subnets"
	// LabelIgnoredOptions lists the options that have no effect on a network, Docker's own without
	// their prefix.
	LabelIgnoredOptions = "docker.ignored-options"
	// LabelInterfacePrefix replaces "eth" in the names of containers' interfaces.
	LabelInterfacePrefix = "docker.interface-prefix"
	// LabelEndpoint marks a container's endpoint. Its value is the Docker endpoint ID.
	LabelEndpoint = overlay.LabelDockerEndpoint

	mediaType = "application/vnd.docker.plugins.v1.2+json"

	maxBody        = 16 << 20         // enough for 65,535 individually published ports
	requestTimeout = 25 * time.Second // per request; the engine has no limit of its own
)

// Node is the part of the daemon that the driver uses.
type Node interface {
	// Network returns a network from the node's local state.
	Network(overlay.NetworkID) (overlay.Network, bool)
	// FetchNetworks fetches all networks from the managers. Only their names and labels are set.
	FetchNetworks(context.Context) (map[overlay.NetworkID]overlay.Network, error)
	// FetchNetwork fetches one network from the managers.
	FetchNetwork(context.Context, overlay.NetworkID) (overlay.NetworkRow, error)
	// CopyPolicy applies the policy of one network to another, and waits until this node has it.
	CopyPolicy(ctx context.Context, from, to overlay.NetworkID) error
	// CheckReady returns an Unavailable error if the node may lack its networks only for now: it is locked,
	// starting or without a manager.
	CheckReady() error
	// CheckAvailability returns an error if the node is drained, paused or removed, and that applies to the network.
	CheckAvailability(overlay.NetworkID) error
	// CreateNetwork and RemoveNetwork need a manager.
	CreateNetwork(context.Context, overlay.NetworkSpec) (overlay.NetworkID, error)
	RemoveNetwork(context.Context, overlay.NetworkID) error
	// UpdateNetwork returns the network's labels after the update.
	UpdateNetwork(context.Context, overlay.NetworkID, overlay.NetworkUpdate) (map[string]string, error)
	// Self returns this node's ID and name, which are empty outside a cluster.
	Self() (overlay.NodeID, string)
	// Removed reports whether a node has been removed from the cluster.
	Removed(overlay.NodeID) bool
	// HostLinks returns the addresses of the host's interfaces.
	HostLinks() (overlay.HostLinks, error)
	// Subnet returns a free subnet of the given prefix length, or of the default one if bits is 0.
	Subnet(v4 bool, bits int, avoid []netip.Prefix) (netip.Prefix, error)

	// Reserve reserves the requested address, or any if requested is zero, until Unreserve is called
	// or a container is attached with it.
	Reserve(ctx context.Context, n overlay.NetworkID, v4 bool, requested netip.Addr) (netip.Addr, error)
	// Reuse reserves an address that a container had before, and reports whether it was still free.
	Reuse(ctx context.Context, n overlay.NetworkID, a netip.Addr) (bool, error)
	Unreserve(ctx context.Context, n overlay.NetworkID, a netip.Addr) error
	Attach(context.Context, overlay.AttachRequest) (overlay.AttachReply, error)
	Detach(context.Context, overlay.DetachRequest) (overlay.DetachReply, error)
	// Publish replaces the host ports that forward to an endpoint.
	Publish(context.Context, overlay.EndpointID, []overlay.Publish) error
	Endpoints(context.Context) ([]overlay.Endpoint, error)
}

// Hooks lets the driver's owner add what the protocol lacks, mostly from the engine's API.
type Hooks interface {
	// Admit returns an error if containers must not start on a network. It may call Adopt.
	Admit(context.Context, overlay.NetworkID) error
	// DroppedOptions returns the endpoint options that the engine dropped from a joining container when
	// it recreated the network.
	DroppedOptions(context.Context, Joining) (map[string]string, error)
	// ApplyOverride gives a joining container the tags and limits from `heddle endpoint update`.
	ApplyOverride(context.Context, Joining, *overlay.AttachRequest) error
	// JoinFailed signals that a join with these endpoint options is about to fail. It reports whether the user
	// has changed that connection since it was recorded.
	JoinFailed(ctx context.Context, j Joining, options map[string]string) (isChanged bool)
	// LacksNetwork reports whether the engine confirms that it has no network with this ID.
	LacksNetwork(ctx context.Context, dockerID string) bool
	// EngineStart describes the engine that has made a request.
	EngineStart(context.Context) EngineStart
	// EngineCalled signals that the engine has started, or that one of its calls has failed. It sends no
	// event for either.
	EngineCalled()
	// HoldPorts keeps others from binding these TCP ports of the host, and releases all others.
	HoldPorts(map[netip.AddrPort]bool)
}

// Driver serves the Docker engine's network and IPAM driver requests.
type Driver struct {
	node    Node
	hooks   Hooks
	store   Store
	log     *slog.Logger
	started time.Time

	reservePortsMu sync.Mutex // serializes reservePorts
	admitMu        sync.Mutex // serializes admit
	newPoolMu      sync.Mutex // held from the choice of a subnet until it is in pools

	mu          sync.Mutex // guards the fields below; not held during calls to node or hooks
	state       State
	pools       map[string]pool     // pools whose network does not exist yet
	endpoints   map[string]endpoint // created endpoints, by Docker endpoint ID
	interrupted map[string]bool     // see WasInterrupted

	lastRelease time.Time // of the current batch of released addresses; zero if it has ended
}

// New returns a driver with the state loaded from store.
func New(node Node, hooks Hooks, store Store, log *slog.Logger) (*Driver, error) {
	state, err := store.LoadDocker()
	if err != nil {
		return nil, err
	}

	interrupted := map[string]bool{}
	for _, e := range state.Unjoined {
		interrupted[e.NetworkID] = true
	}
	return &Driver{
		node:        node,
		hooks:       hooks,
		store:       store,
		log:         log,
		state:       state,
		pools:       map[string]pool{},
		endpoints:   map[string]endpoint{},
		started:     time.Now(),
		interrupted: interrupted,
	}, nil
}
