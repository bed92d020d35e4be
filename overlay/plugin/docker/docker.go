// Package docker speaks the protocols by which Docker's engine has networks and addresses
// from a plugin: its remote network driver and its remote IPAM driver, both on one socket. As the
// engine does, it also asks others' network drivers, for networks of this node.
//
// It never calls the engine, and nothing that an engine asks for at its start waits for a
// manager. See DESIGN.md.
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
	// DefaultSocket is where the engine looks for a driver that is called heddle.
	DefaultSocket = "/run/docker/plugins/heddle.sock"
	// OptionID is the option, of driver and IPAM driver, that says which network a
	// Docker network is.
	OptionID = "heddle.id"
	// OptionMAC is the endpoint option for a MAC address that the engine does not pass on itself.
	OptionMAC = "heddle.mac-address"
	// LabelNetwork is the label of a network that was made from Docker, with the
	// Docker network's ID.
	LabelNetwork = "docker.network"
	// LabelAutoSubnets lists, until a network has its name, the subnets that heddle chose for it.
	LabelAutoSubnets = "docker.auto-subnets"
	// LabelIgnoredOptions lists the com.docker.network.* options that have no effect on a network.
	LabelIgnoredOptions = "docker.ignored-options"
	// LabelInterfacePrefix replaces "eth" in the names of containers' interfaces.
	LabelInterfacePrefix = "docker.interface-prefix"
	// LabelEndpoint is the label of a container's endpoint, with the ID that it has in Docker.
	LabelEndpoint = "docker.endpoint"

	mediaType = "application/vnd.docker.plugins.v1.2+json"

	maxBody = 16 << 20         // 65,535 published ports, each by itself
	maxTime = 25 * time.Second // for one answer; the engine gives up after 30 s
)

// Node is what the protocols need of the node.
type Node interface {
	// Network is a network that this node knows. It asks nobody.
	Network(overlay.NetworkID) (overlay.Network, bool)
	// AskNetworks asks the managers for all, with no more than their names and labels.
	AskNetworks(context.Context) (map[overlay.NetworkID]overlay.Network, error)
	// CreateNetwork and RemoveNetwork ask the managers.
	CreateNetwork(context.Context, overlay.NetworkSpec) (overlay.NetworkID, error)
	RemoveNetwork(context.Context, overlay.NetworkID) error
	// UpdateNetwork returns the network's labels after the update.
	UpdateNetwork(context.Context, overlay.NetworkID, overlay.NetworkUpdate) (map[string]string, error)
	// Self returns this node's ID and name, which are empty outside a cluster.
	Self() (overlay.NodeID, string)
	// Removed reports whether a node has been removed from the cluster.
	Removed(overlay.NodeID) bool
	// Subnet returns a free subnet of the given prefix length, or of the default one if bits is 0.
	Subnet(v4 bool, bits int, beside []netip.Prefix) (netip.Prefix, error)

	// Reserve keeps an address of a network, the one asked for or any, until it is returned or a
	// container is attached by it.
	Reserve(ctx context.Context, n overlay.NetworkID, v4 bool, asked netip.Addr) (netip.Addr, error)
	Return(ctx context.Context, n overlay.NetworkID, a netip.Addr) error
	Attach(context.Context, overlay.AttachRequest) (overlay.AttachReply, error)
	Detach(context.Context, overlay.DetachRequest) (overlay.DetachReply, error)
	// Publish makes ports of this host lead to an endpoint, and no others.
	Publish(context.Context, overlay.EndpointID, []overlay.Publish) error
	// HoldPorts keeps others from binding these TCP ports of the host, and releases all others.
	HoldPorts(map[netip.AddrPort]bool)
	Endpoints(context.Context) ([]overlay.Endpoint, error)
}

// State is what lasts: which networks Docker's are.
type State struct {
	V        int                          `json:"v"`
	Networks map[string]overlay.NetworkID `json:"networks"` // by their IDs in Docker
	// by what the engine calls their pools of addresses
	Pools  map[string]overlay.NetworkID `json:"pools"`
	Making map[string]Making            `json:"making,omitempty"`
	// Named are the addresses that containers have named, oldest first. The engine says so
	// anew at each start.
	Named map[overlay.NetworkID][]netip.Addr `json:"named,omitempty"`
	// Returned are the addresses that had come back last when the node ended, in that order.
	Returned []Returned `json:"returned,omitempty"`
}

// Store keeps the state on the node's disk.
type Store interface {
	SaveDocker(State) error
	LoadDocker() (State, error)
}

// Driver answers an engine.
type Driver struct {
	node  Node
	store Store
	log   *slog.Logger

	holding sync.Mutex // serializes holdPorts

	mu        sync.Mutex // guards what follows; not held while the node is asked
	state     State
	pools     map[string]pool     // of networks that are about to be made
	endpoints map[string]endpoint // that are made and not yet joined, by their IDs in Docker
	returned  []Returned
}

// New loads what the node knows of its engine.
func New(n Node, s Store, log *slog.Logger) (*Driver, error) {
	state, err := s.LoadDocker()
	if err != nil {
		return nil, err
	}
	for i := range state.Returned {
		state.Returned[i].At = time.Now() // the host was off in between
	}
	return &Driver{
		node: n, store: s, log: log, state: state, pools: map[string]pool{},
		endpoints: map[string]endpoint{}, returned: state.Returned,
	}, nil
}

// Close keeps what the containers have returned that were stopped right before: a host that is
// switched off stops its engine first.
func (d *Driver) Close() {
	d.mu.Lock()
	d.dropReturned()
	idle := len(d.returned)+len(d.state.Returned) == 0
	d.mu.Unlock()
	if idle {
		return
	}
	err := d.change(func(s *State) { s.Returned = slices.Clone(d.returned) })
	if err != nil {
		d.log.Warn("containers that start next may get each other's addresses", "err", err)
	}
}

// Handler serves both protocols.
func (d *Driver) Handler() http.Handler {
	m := http.NewServeMux()
	greet(m)
	answer(d, m, "NetworkDriver.CreateNetwork", d.createNetwork)
	answer(d, m, "NetworkDriver.DeleteNetwork", d.deleteNetwork)
	answer(d, m, "NetworkDriver.CreateEndpoint", d.createEndpoint)
	answer(d, m, "NetworkDriver.DeleteEndpoint", d.deleteEndpoint)
	answer(d, m, "NetworkDriver.Join", d.join)
	answer(d, m, "NetworkDriver.Leave", d.leave)
	answer(d, m, "NetworkDriver.ProgramExternalConnectivity", d.publish)
	answer(d, m, "NetworkDriver.RevokeExternalConnectivity", d.conceal)
	answer(d, m, "IpamDriver.RequestPool", d.requestPool)
	answer(d, m, "IpamDriver.ReleasePool", d.releasePool)
	answer(d, m, "IpamDriver.RequestAddress", d.requestAddress)
	answer(d, m, "IpamDriver.ReleaseAddress", d.releaseAddress)
	return m
}

// greet serves the methods whose answer is always the same, whatever is asked. Most are asked
// without a body.
func greet(m *http.ServeMux) {
	for method, reply := range map[string]any{
		"Plugin.Activate": map[string][]string{
			"Implements": {"NetworkDriver", "IpamDriver"},
		},
		"NetworkDriver.GetCapabilities": map[string]string{
			"Scope": "local", "ConnectivityScope": "global",
		},
		"NetworkDriver.EndpointOperInfo": map[string]struct{}{"Value": {}},
		// of other engines, which heddle finds itself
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
			_ = json.NewEncoder(w).Encode(reply) // who is gone needs none
		})
	}
}

// answer serves one method. The engine shows an error's sentence after the method's name.
func answer[R any](
	d *Driver, m *http.ServeMux, method string, do func(context.Context, R) (any, error),
) {
	m.HandleFunc("POST /"+method, func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), maxTime)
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
			d.log.Info("refused Docker's engine", "method", method, "err", err)
			reply = map[string]string{"Err": err.Error()}
			// by which alone some methods' errors are seen
			w.WriteHeader(http.StatusInternalServerError)
		}
		d.log.Debug("answered Docker's engine", "method", method, "took", time.Since(begin))
		_ = json.NewEncoder(w).Encode(reply)
	})
}

// decode reads a request. Fields that are not known are of a later engine. One without a body is
// the engine's second try of a call that broke off: it does not say again what it asked for.
func decode[R any](body io.Reader) (q R, err error) {
	dec := json.NewDecoder(body)
	if err = dec.Decode(&q); errors.Is(err, io.EOF) {
		return q, overlay.Errorf(overlay.Unavailable,
			"heddle was away amid this request, and Docker's engine repeats it without saying what it asks for; give the command again")
	}
	if err == nil {
		if _, more := dec.Token(); more != io.EOF {
			err = errors.New("more follows after its end")
		}
	}
	if err != nil {
		return q, overlay.Errorf(overlay.Invalid,
			"the request is not what Docker's engine sends: %w", err)
	}
	return q, nil
}

// change makes a change of the state durable.
func (d *Driver) change(f func(*State)) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	next := State{
		V: 1, Networks: map[string]overlay.NetworkID{}, Pools: map[string]overlay.NetworkID{},
		Making: map[string]Making{}, Named: map[overlay.NetworkID][]netip.Addr{},
	}
	maps.Copy(next.Networks, d.state.Networks)
	maps.Copy(next.Pools, d.state.Pools)
	maps.Copy(next.Making, d.state.Making)
	maps.Copy(next.Named, d.state.Named)
	f(&next)
	if err := d.store.SaveDocker(next); err != nil {
		return fmt.Errorf("keep which networks Docker has: %w", err)
	}
	d.state = next
	return nil
}
