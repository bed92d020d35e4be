// Package docker implements Docker's remote network driver and remote IPAM driver protocols. Driver
// serves both on one socket. Plugin is a client of third-party drivers, which node-local networks
// can use.
//
// The package never calls the Docker engine, and no request that the engine makes at startup waits
// for a manager. See DESIGN.md.
package docker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/netip"
	"slices"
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
	LabelNetwork = "docker.network"
	// LabelAutoSubnets lists, until a network has its name, the subnets that heddle chose for it.
	LabelAutoSubnets = "docker.auto-subnets"
	// LabelIgnoredOptions lists the com.docker.network.* options that have no effect on a network.
	LabelIgnoredOptions = "docker.ignored-options"
	// LabelInterfacePrefix replaces "eth" in the names of containers' interfaces.
	LabelInterfacePrefix = "docker.interface-prefix"
	// LabelEndpoint marks a container's endpoint. Its value is the Docker endpoint ID.
	LabelEndpoint = "docker.endpoint"

	mediaType = "application/vnd.docker.plugins.v1.2+json"

	maxBody        = 16 << 20         // enough for 65,535 individually published ports
	requestTimeout = 25 * time.Second // per request; the engine gives up after 30 s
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
	// Admit returns an error if containers must not start on a network. It may call Adopt.
	Admit(context.Context, overlay.NetworkID) error
	// CreateNetwork and RemoveNetwork need a manager.
	CreateNetwork(context.Context, overlay.NetworkSpec) (overlay.NetworkID, error)
	RemoveNetwork(context.Context, overlay.NetworkID) error
	// UpdateNetwork returns the network's labels after the update.
	UpdateNetwork(context.Context, overlay.NetworkID, overlay.NetworkUpdate) (map[string]string, error)
	// Self returns this node's ID and name, which are empty outside a cluster.
	Self() (overlay.NodeID, string)
	// Removed reports whether a node has been removed from the cluster.
	Removed(overlay.NodeID) bool
	// Subnet returns a free subnet of the given prefix length, or of the default one if bits is 0.
	Subnet(v4 bool, bits int, avoid []netip.Prefix) (netip.Prefix, error)

	// Reserve reserves the requested address, or any if requested is zero, until Unreserve is called
	// or a container is attached with it.
	Reserve(ctx context.Context, n overlay.NetworkID, v4 bool, requested netip.Addr) (netip.Addr, error)
	Unreserve(ctx context.Context, n overlay.NetworkID, a netip.Addr) error
	Attach(context.Context, overlay.AttachRequest) (overlay.AttachReply, error)
	Detach(context.Context, overlay.DetachRequest) (overlay.DetachReply, error)
	// Publish replaces the host ports that forward to an endpoint.
	Publish(context.Context, overlay.EndpointID, []overlay.Publish) error
	// HoldPorts keeps others from binding these TCP ports of the host, and releases all others.
	HoldPorts(map[netip.AddrPort]bool)
	Endpoints(context.Context) ([]overlay.Endpoint, error)
}

// State is the driver's persistent state, mainly the mapping of Docker networks to heddle networks.
type State struct {
	V        int                          `json:"v"`
	Networks map[string]overlay.NetworkID `json:"networks"` // by Docker network ID
	// Pools is keyed by the first part of the engine's pool ID.
	Pools   map[string]overlay.NetworkID `json:"pools"`
	Pending map[string]PendingNetwork    `json:"making,omitempty"`
	// Static lists the static addresses that containers have requested, oldest first. The engine
	// requests them again each time a container starts.
	Static map[overlay.NetworkID][]netip.Addr `json:"named,omitempty"`
	// Released lists the addresses that were released shortly before the daemon stopped, oldest
	// first.
	Released []ReleasedAddress `json:"returned,omitempty"`
}

// Store persists the state on the node's disk.
type Store interface {
	SaveDocker(State) error
	LoadDocker() (State, error)
}

// Driver serves the Docker engine's network and IPAM driver requests.
type Driver struct {
	node  Node
	store Store
	log   *slog.Logger

	holdMu  sync.Mutex // serializes holdPorts
	admitMu sync.Mutex // serializes admit

	mu        sync.Mutex // guards the fields below; not held during calls to node
	state     State
	pools     map[string]pool     // pools whose network does not exist yet
	endpoints map[string]endpoint // created endpoints, by Docker endpoint ID
	released  []ReleasedAddress
}

// New returns a driver with the state loaded from s.
func New(n Node, s Store, log *slog.Logger) (*Driver, error) {
	state, err := s.LoadDocker()
	if err != nil {
		return nil, err
	}
	for i := range state.Released {
		state.Released[i].At = time.Now() // the host's downtime does not count
	}
	return &Driver{
		node: n, store: s, log: log, state: state, pools: map[string]pool{},
		endpoints: map[string]endpoint{}, released: state.Released,
	}, nil
}

// Close saves the recently released addresses. A host that shuts down stops its containers first,
// and they should get the same addresses after the reboot.
func (d *Driver) Close() {
	d.mu.Lock()
	d.expireReleased()
	idle := len(d.released)+len(d.state.Released) == 0
	d.mu.Unlock()
	if idle {
		return
	}
	err := d.change(func(s *State) { s.Released = slices.Clone(d.released) })
	if err != nil {
		d.log.Warn("failed to save released addresses; restarted containers may swap addresses", "err", err)
	}
}

// Handler serves both protocols.
func (d *Driver) Handler() http.Handler {
	m := http.NewServeMux()
	handleStatic(m)
	handle(d, m, "NetworkDriver.CreateNetwork", d.createNetwork)
	handle(d, m, "NetworkDriver.DeleteNetwork", d.deleteNetwork)
	handle(d, m, "NetworkDriver.CreateEndpoint", d.admitAndCreateEndpoint)
	handle(d, m, "NetworkDriver.DeleteEndpoint", d.deleteEndpoint)
	handle(d, m, "NetworkDriver.Join", d.join)
	handle(d, m, "NetworkDriver.Leave", d.leave)
	handle(d, m, "NetworkDriver.ProgramExternalConnectivity", d.publish)
	handle(d, m, "NetworkDriver.RevokeExternalConnectivity", d.unpublish)
	handle(d, m, "IpamDriver.RequestPool", d.requestPool)
	handle(d, m, "IpamDriver.ReleasePool", d.releasePool)
	handle(d, m, "IpamDriver.RequestAddress", d.requestAddress)
	handle(d, m, "IpamDriver.ReleaseAddress", d.releaseAddress)
	return m
}

// handleStatic registers the methods whose response does not depend on the request. Most of them
// are called without a body.
func handleStatic(m *http.ServeMux) {
	for method, reply := range map[string]any{
		"Plugin.Activate": map[string][]string{
			"Implements": {"NetworkDriver", "IpamDriver"},
		},
		"NetworkDriver.GetCapabilities": map[string]string{
			"Scope": "local", "ConnectivityScope": "global",
		},
		"NetworkDriver.EndpointOperInfo": map[string]struct{}{"Value": {}},
		// These announce other engines, which heddle discovers itself.
		"NetworkDriver.DiscoverNew":    struct{}{},
		"NetworkDriver.DiscoverDelete": struct{}{},
		"IpamDriver.GetCapabilities": map[string]bool{
			"RequiresMACAddress": false, "RequiresRequestReplay": false,
		},
		"IpamDriver.GetDefaultAddressSpaces": map[string]string{
			"LocalDefaultAddressSpace": addressSpace, "GlobalDefaultAddressSpace": addressSpace,
		},
	} {
		m.HandleFunc("POST /"+method, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", mediaType)
			_ = json.NewEncoder(w).Encode(reply) // fails only if the client has disconnected
		})
	}
}

// handle registers one method. The engine shows errors to the user, prefixed with the method name.
func handle[R any](
	d *Driver, m *http.ServeMux, method string, do func(context.Context, R) (any, error),
) {
	m.HandleFunc("POST /"+method, func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
		defer cancel()
		ctx = context.WithValue(ctx, swarmKey{}, r.Header.Get(swarmHeader) != "")
		begin := time.Now()
		q, err := decode[R](http.MaxBytesReader(w, r.Body, maxBody))
		var reply any
		if err == nil {
			reply, err = do(ctx, q)
		}
		w.Header().Set("Content-Type", mediaType)
		if err != nil {
			d.log.Info("Docker request failed", "method", method, "err", err)
			reply = map[string]string{"Err": err.Error()}
			// For some methods, the engine ignores Err if the status is 200.
			w.WriteHeader(http.StatusInternalServerError)
		}
		d.log.Debug("handled Docker request", "method", method, "took", time.Since(begin))
		_ = json.NewEncoder(w).Encode(reply)
	})
}

// decode parses a request. It ignores unknown fields, which newer engines may send. An empty body
// means that the engine is retrying an interrupted call, because it does not resend the body.
func decode[R any](body io.Reader) (q R, err error) {
	dec := json.NewDecoder(body)
	if err = dec.Decode(&q); errors.Is(err, io.EOF) {
		return q, overlay.Errorf(overlay.Unavailable,
			"heddle was unavailable during this request, and Docker retried it with an empty body; run the command again")
	}
	if err == nil {
		if _, more := dec.Token(); more != io.EOF {
			err = errors.New("unexpected trailing data")
		}
	}
	if err != nil {
		return q, overlay.Errorf(overlay.Invalid,
			"invalid request from Docker: %w", err)
	}
	return q, nil
}

// change applies f to a copy of the state, saves the copy, and makes it current.
func (d *Driver) change(f func(*State)) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	next := State{
		V: 1, Networks: map[string]overlay.NetworkID{}, Pools: map[string]overlay.NetworkID{},
		Pending: map[string]PendingNetwork{}, Static: map[overlay.NetworkID][]netip.Addr{},
	}
	maps.Copy(next.Networks, d.state.Networks)
	maps.Copy(next.Pools, d.state.Pools)
	maps.Copy(next.Pending, d.state.Pending)
	maps.Copy(next.Static, d.state.Static)
	f(&next)
	if err := d.store.SaveDocker(next); err != nil {
		return fmt.Errorf("failed to save Docker network state: %w", err)
	}
	d.state = next
	return nil
}
