// Package localnet manages node-local networks, which need no cluster. It does for them what the
// managers do for cluster networks. Its StateSource, Control and Peers wrap the cluster's and
// dispatch by network, so that the agent can treat both kinds alike.
//
// The node signs the leases and records of these networks itself. No other node reads them.
package localnet

import (
	"cmp"
	"crypto/ed25519"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls/rows"
	"github.com/heddle-net/heddle/overlay/ipam"
	"github.com/heddle-net/heddle/overlay/problem"
)

// State is the stored form of the node-local networks.
type State struct {
	V        int       `json:"v"`
	Revision uint64    `json:"revision"` // incremented by each change
	Networks []Network `json:"networks"`
}

// Network is a node-local network and the addresses granted to the agent.
type Network struct {
	overlay.Network
	Grants []overlay.GrantedRange `json:"grants,omitempty"`
	// Pools are the IPAM plugin's IDs for the subnets, in the same order.
	Pools []string `json:"pools,omitempty"`
}

// Store persists the State.
type Store interface {
	SaveLocalNetworks(State) error
	LoadLocalNetworks() (State, error)
}

// Config holds the dependencies of Networks. All fields are required.
type Config struct {
	Store   Store
	Routes  func() ([]netip.Prefix, error)  // returns the destinations of the host's routes
	Random  func([]byte)                    // fills the slice with random bytes
	IPAM    func(name string) (IPAM, error) // looks up an IPAM plugin
	Updates wake.Signal                     // signaled when networks or their endpoints change
}

// Self is the node's signing identity. It is different in each cluster.
type Self struct {
	ID   overlay.NodeID
	Name string
	Key  ed25519.PrivateKey
}

// Networks is the set of node-local networks. It is safe for concurrent use.
type Networks struct {
	Config

	mu           sync.Mutex
	self         Self
	state        State
	clusterState *overlay.ClusterState // nil until SetSelf is called
	merged       mergedState
	claims       map[overlay.NetworkID]map[overlay.EndpointID]*overlay.Claim
}

// Open loads the node-local networks. Until SetSelf is called, as on a locked manager, they can only be listed.
func Open(c Config) (*Networks, error) {
	state, err := c.Store.LoadLocalNetworks()
	return &Networks{
		Config: c,
		state:  state,
		claims: map[overlay.NetworkID]map[overlay.EndpointID]*overlay.Claim{},
	}, err
}

// SetSelf sets the node's identity. It discards the previous agent's records, which the next agent
// republishes.
func (n *Networks) SetSelf(self Self) (err error) {
	n.mu.Lock()
	defer n.mu.Unlock()

	n.self = self
	clear(n.claims)
	n.clusterState, err = n.clusterStateOf(n.state)
	return err
}

// Create creates a network.
func (n *Networks) Create(spec overlay.NetworkSpec) (overlay.NetworkRow, error) {
	if !spec.HasRemoteIPAM() || n.Has(spec.Name) {
		return n.create(spec, nil)
	}

	if err := spec.Validate(); err != nil {
		return overlay.NetworkRow{}, err
	}

	spec, pools, err := n.requestPools(spec)
	if err != nil {
		return overlay.NetworkRow{}, err
	}

	row, err := n.create(spec, pools)
	if err != nil {
		n.abandonPools(spec, pools)
	}
	return row, err
}

// create adds a network. pools are the IDs of the subnets that an IPAM plugin has allocated for it.
func (n *Networks) create(spec overlay.NetworkSpec, pools []string) (overlay.NetworkRow, error) {
	routes, err := n.Routes()
	if err != nil {
		return overlay.NetworkRow{}, err
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	if _, err := n.find(spec.Name); err == nil {
		return overlay.NetworkRow{}, overlay.Errorf(overlay.Exists,
			"network %q already exists; choose another name, or remove it with `heddle network rm %s`",
			spec.Name, spec.Name)
	}

	if spec.IsOnHostSegment() && spec.Parent() == "" {
		spec.Internal = true
	}
	if spec, err = n.complete(spec, routes); err != nil {
		return overlay.NetworkRow{}, err
	}
	if err := n.checkSharedParent(spec, -1); err != nil {
		return overlay.NetworkRow{}, err
	}

	var id [16]byte
	n.Random(id[:])
	next := n.nextState()
	created := Network{
		Network: overlay.Network{
			ID:          overlay.NewID[overlay.NetworkID](id),
			NetworkSpec: spec,
			Created:     next.Revision,
		},
		Pools: pools,
	}
	next.Networks = append(next.Networks, created)
	if err := n.commit(next); err != nil {
		return overlay.NetworkRow{}, err
	}
	return n.row(created), nil
}

// checkSharedParent returns an error if spec cannot share its parent interface with the other
// networks. It skips the network at index skip. The caller must hold mu.
func (n *Networks) checkSharedParent(spec overlay.NetworkSpec, skip int) error {
	for i, other := range n.state.Networks {
		if i == skip {
			continue
		}
		if err := ipam.CheckSharedParent(spec, other.NetworkSpec); err != nil {
			return err
		}
	}
	return nil
}

// Remove removes a network that has no endpoints.
func (n *Networks) Remove(ref string) error {
	removed, err := n.remove(ref)
	if err != nil {
		return err
	}
	if err := n.releaseAll(removed); err != nil {
		return overlay.Errorf(overlay.KindOf(err),
			"network %s was removed, but notifying its IPAM driver failed: %w", removed.Name, err)
	}
	return nil
}

func (n *Networks) remove(ref string) (removed Network, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()

	i, err := n.find(ref)
	if err != nil {
		return removed, err
	}

	removed = n.state.Networks[i]
	if endpoints := n.row(removed).Endpoints; len(endpoints) > 0 {
		var names []string
		for _, e := range endpoints {
			names = append(names, e.Name)
		}
		return removed, overlay.Errorf(overlay.InUse, "network %s is in use by %s; detach them first",
			removed.Name, overlay.Several(names))
	}

	next := n.nextState()
	next.Networks = slices.Delete(next.Networks, i, i+1)
	if err := n.commit(next); err != nil {
		return removed, err
	}
	delete(n.claims, removed.ID)
	return removed, nil
}

// Row returns the API representation of a network.
func (n *Networks) Row(ref string) (overlay.NetworkRow, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	i, err := n.find(ref)
	if err != nil {
		return overlay.NetworkRow{}, err
	}
	return n.row(n.state.Networks[i]), nil
}

// Rows returns all networks, sorted by name.
func (n *Networks) Rows() []overlay.NetworkRow {
	n.mu.Lock()
	defer n.mu.Unlock()
	all := []overlay.NetworkRow{}
	for _, network := range n.state.Networks {
		all = append(all, n.row(network))
	}
	slices.SortFunc(all, func(a, b overlay.NetworkRow) int {
		return strings.Compare(a.Name, b.Name)
	})
	return all
}

// NameConflicts returns a warning for each node-local network that has the same name as one of the
// cluster's networks.
func (n *Networks) NameConflicts(cluster map[string]overlay.NetworkID) (found []problem.Problem) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, network := range n.state.Networks {
		if id, conflict := cluster[network.Name]; conflict {
			found = append(found, problem.New(problem.ShadowedName, problem.Subject{},
				"both this node and the cluster have a network named %s",
				network.Name).
				Fix("on this node the name refers to the node-local network, so use ID %s for the cluster's, or rename one of them", id.Short()))
		}
	}
	return found
}

func (n *Networks) row(network Network) overlay.NetworkRow {
	claims := slices.Collect(maps.Values(n.claims[network.ID]))
	cluster := cmp.Or(n.clusterState, &overlay.ClusterState{})
	return rows.Network(network.Network, cluster.Nodes, cluster.Leases[network.ID], claims)
}

// Any reports whether there are any node-local networks.
func (n *Networks) Any() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.state.Networks) > 0
}

// Has reports whether ref is the name or full ID of a node-local network.
func (n *Networks) Has(ref string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.ContainsFunc(n.state.Networks, func(network Network) bool {
		return network.Name == ref || string(network.ID) == ref
	})
}

// find returns the index of the network with the given name, ID or ID prefix. The caller must hold mu.
func (n *Networks) find(ref string) (int, error) {
	indexes := make([]int, len(n.state.Networks))
	for i := range indexes {
		indexes[i] = i
	}

	i, err := overlay.Find("network", ref, indexes, func(i int) (id, name string) {
		return string(n.state.Networks[i].ID), n.state.Networks[i].Name
	})
	if err == nil && n.clusterState == nil { // its endpoints are unknown, so it must not pass for an empty network
		return -1, overlay.Errorf(overlay.NotMember,
			"cannot use network %.40q while this node is locked or lacks its state; run `heddle status` for the remedy", ref)
	}
	return i, err
}

// nextState returns a copy of the state with the next revision.
func (n *Networks) nextState() State {
	return State{V: 1, Revision: n.state.Revision + 1, Networks: slices.Clone(n.state.Networks)}
}

// commit saves next and makes it the current state.
func (n *Networks) commit(next State) error {
	cluster, err := n.clusterStateOf(next)
	if err != nil {
		return err
	}
	if err := n.Store.SaveLocalNetworks(next); err != nil {
		return err
	}

	n.state = next
	n.clusterState = cluster
	n.Updates.Send()
	return nil
}
