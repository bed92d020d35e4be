// Package localnet manages node-local networks, which need no cluster. It does for them what the
// managers do for cluster networks. Its StateSource, Control and Peers wrap the cluster's and
// dispatch by network, so that the agent can treat both kinds alike.
//
// The node signs the leases and records of these networks itself. No other node reads them.
package localnet

import (
	"cmp"
	"crypto/ed25519"
	"encoding/hex"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls/rows"
	"github.com/heddle-net/heddle/overlay/immutable"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// Pool4 is the pool of default IPv4 subnets, each a /24. It does not overlap the clusters' default
// pool.
var Pool4 = netip.MustParsePrefix("10.96.0.0/12")

const (
	bits4 = 24
	bits6 = 64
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
	Store  Store
	Routes func() ([]netip.Prefix, error)  // returns the destinations of the host's routes
	Random func([]byte)                    // fills the slice with random bytes
	IPAM   func(name string) (IPAM, error) // looks up an IPAM plugin
	News   wake.Signal                     // signaled when networks or their endpoints change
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

// Open loads the node-local networks. Call SetSelf before using them.
func Open(c Config) (*Networks, error) {
	s, err := c.Store.LoadLocalNetworks()
	return &Networks{
		Config: c, state: s, claims: map[overlay.NetworkID]map[overlay.EndpointID]*overlay.Claim{},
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
		// Report the original error.
		_ = n.releaseAll(Network{Network: overlay.Network{NetworkSpec: spec}, Pools: pools})
	}
	return row, err
}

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
	spec.Internal = spec.Internal || spec.IsOnHostSegment() && spec.Parent() == ""
	if spec, err = n.complete(spec, routes); err != nil {
		return overlay.NetworkRow{}, err
	}
	if err := n.checkSharedParent(spec, -1); err != nil {
		return overlay.NetworkRow{}, err
	}
	var id [16]byte
	n.Random(id[:])
	next := n.next()
	created := Network{
		Network: overlay.Network{
			ID: overlay.NewID[overlay.NetworkID](id), NetworkSpec: spec, Created: next.Revision,
		}, Pools: pools,
	}
	next.Networks = append(next.Networks, created)
	if err := n.commit(next); err != nil {
		return overlay.NetworkRow{}, err
	}
	return n.row(created), nil
}

// checkSharedParent returns an error if spec cannot share its parent interface with the other
// networks. It skips the network at index i. The caller must hold mu.
func (n *Networks) checkSharedParent(spec overlay.NetworkSpec, i int) error {
	for j, o := range n.state.Networks {
		if j != i {
			if err := ipam.CheckSharedParent(spec, o.NetworkSpec); err != nil {
				return err
			}
		}
	}
	return nil
}

// complete fills in the spec's subnets and gateways, avoiding the host's routes and other networks.
func (n *Networks) complete(
	spec overlay.NetworkSpec, routes []netip.Prefix,
) (overlay.NetworkSpec, error) {
	return ipam.Complete(spec, func(v4 bool, avoid []netip.Prefix) (netip.Prefix, error) {
		return n.freeSubnet(v4, 0, slices.Concat(avoid, routes))
	})
}

// Subnet returns a free subnet that overlaps neither the host's routes nor avoid. If bits is 0, it
// has the default size.
func (n *Networks) Subnet(v4 bool, bits int, avoid []netip.Prefix) (netip.Prefix, error) {
	routes, err := n.Routes()
	if err != nil {
		return netip.Prefix{}, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.freeSubnet(v4, bits, slices.Concat(avoid, routes))
}

// freeSubnet returns the pool's first subnet that overlaps neither another network nor avoid.
func (n *Networks) freeSubnet(v4 bool, length int, avoid []netip.Prefix) (netip.Prefix, error) {
	pool, bits, example := Pool4, bits4, "10.20.0.0/16"
	if !v4 {
		pool, bits, example = n.pool6(), bits6, "fd00:20::/64"
	}
	p, ok := ipam.NextSubnet([]netip.Prefix{pool}, v4, cmp.Or(length, bits), n.used(), avoid)
	if !ok {
		return p, overlay.Errorf(overlay.Exhausted,
			"no free subnet in %s that does not overlap this host's routes; specify one, for example --subnet %s",
			pool, example)
	}
	return p, nil
}

// used returns the addresses of all networks.
func (n *Networks) used() *ipam.Set {
	var used ipam.Set
	for _, o := range n.state.Networks {
		for _, s := range o.Subnets {
			used.Add(ipam.PrefixRange(s.Prefix))
		}
	}
	return &used
}

// pool6 returns the node's ULA prefix (RFC 4193), which is derived from its random ID.
func (n *Networks) pool6() netip.Prefix {
	b := [16]byte{0: 0xfd}
	_, _ = hex.Decode(b[1:6], []byte(n.self.ID[:10])) // an ID is 32 hex digits
	return netip.PrefixFrom(netip.AddrFrom16(b), 48)
}

func family(a netip.Addr) int {
	if a.Is4() {
		return 0
	}
	return 1
}

// Update changes a network's name and labels, and adds subnets.
func (n *Networks) Update(ref string, u overlay.NetworkUpdate) (overlay.NetworkRow, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	i, err := n.find(ref)
	if err != nil {
		return overlay.NetworkRow{}, err
	}
	if other := slices.IndexFunc(n.state.Networks, func(o Network) bool {
		return o.Name == u.Name
	}); other >= 0 && other != i {
		return overlay.NetworkRow{}, overlay.Errorf(overlay.Exists,
			"cannot rename network %s: network %q already exists; choose another name", ref,
			u.Name)
	}
	if o := n.state.Networks[i]; o.HasRemoteIPAM() && len(u.Subnets) > 0 {
		return overlay.NetworkRow{}, overlay.Errorf(overlay.Unsupported,
			"cannot add subnets to network %s, which uses IPAM driver %s; create another network",
			o.Name, o.IPAM.Driver)
	}
	next := n.next()
	for _, a := range u.Allow.Addresses {
		for _, e := range n.row(n.state.Networks[i]).Endpoints {
			if e.IPv4.Addr() == a || e.IPv6.Addr() == a {
				return overlay.NetworkRow{}, overlay.Errorf(overlay.InUse,
					"address %s in network %s is in use by %s; choose another address or detach that workload",
					a, ref, e.Name)
			}
		}
		next.Networks[i].Grants = without(next.Networks[i].Grants, a)
	}
	spec := next.Networks[i].Moved(u.Parents)
	if link := u.Parents[overlay.OtherNodes]; link != "" && link == spec.Parent() {
		u.Parents = nil
	}
	if next.Networks[i].NetworkSpec, err = ipam.Update(spec, u); err == nil {
		err = n.checkSharedParent(next.Networks[i].NetworkSpec, i)
	}
	if err == nil {
		err = n.commit(next)
	}
	return n.row(n.state.Networks[i]), err
}

// without returns grants without the address a.
func without(grants []overlay.GrantedRange, a netip.Addr) []overlay.GrantedRange {
	for _, g := range grants {
		if g.Has(a) {
			remaining, _ := overlay.Split(grants,
				[]overlay.GrantedRange{{First: a, Last: a, Index: g.Index}})
			return remaining
		}
	}
	return grants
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
	if eps := n.row(removed).Endpoints; len(eps) > 0 {
		var names []string
		for _, e := range eps {
			names = append(names, e.Name)
		}
		return removed, overlay.Errorf(overlay.InUse, "network %s is in use by %s; detach them first",
			removed.Name, overlay.Several(names))
	}
	next := n.next()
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
	for _, o := range n.state.Networks {
		all = append(all, n.row(o))
	}
	slices.SortFunc(all, func(a, b overlay.NetworkRow) int {
		return strings.Compare(a.Name, b.Name)
	})
	return all
}

// NameConflicts returns a warning for each node-local network that has the same name as one of the
// cluster's networks.
func (n *Networks) NameConflicts(cluster map[string]overlay.NetworkID) (out []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, o := range n.state.Networks {
		if id, conflict := cluster[o.Name]; conflict {
			out = append(out,
				fmt.Sprintf(
					"both this node and the cluster have a network named %s; on this node the name refers to the node-local network, so use ID %s for the cluster's, or rename one of them",
					o.Name, id.Short()))
		}
	}
	return out
}

func (n *Networks) row(o Network) overlay.NetworkRow {
	return rows.Network(o.Network, n.clusterState.Nodes, n.clusterState.Leases[o.ID],
		slices.Collect(maps.Values(n.claims[o.ID])))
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
	return slices.ContainsFunc(n.state.Networks,
		func(o Network) bool { return o.Name == ref || string(o.ID) == ref })
}

func (n *Networks) find(ref string) (int, error) {
	all := make([]int, len(n.state.Networks))
	for i := range all {
		all[i] = i
	}
	return overlay.Find("network", ref, all, func(i int) (id, name string) {
		return string(n.state.Networks[i].ID), n.state.Networks[i].Name
	})
}

// next returns a copy of the state with the next revision.
func (n *Networks) next() State {
	return State{V: 1, Revision: n.state.Revision + 1, Networks: slices.Clone(n.state.Networks)}
}

// commit saves s and makes it the current state.
func (n *Networks) commit(s State) error {
	f, err := n.clusterStateOf(s)
	if err != nil {
		return err
	}
	if err := n.Store.SaveLocalNetworks(s); err != nil {
		return err
	}
	n.state, n.clusterState = s, f
	n.News.Send()
	return nil
}

// clusterStateOf presents s as the state of a single-node cluster that manages itself. It has no
// other networks, so an agent drops any that remain from a former cluster.
func (n *Networks) clusterStateOf(s State) (*overlay.ClusterState, error) {
	self := n.self.ID
	f := &overlay.ClusterState{
		V: 1, Revision: math.MaxUint64, Own: s.Revision, Level: overlay.Level,
		Params: overlay.Params{
			Pools: []netip.Prefix{Pool4, n.pool6()}, PoolBits4: bits4, PoolBits6: bits6,
		},
		Nodes: map[overlay.NodeID]overlay.Node{
			self: {
				ID: self, Name: n.self.Name, Number: 1,
				Key: n.self.Key.Public().(ed25519.PublicKey), Availability: overlay.Active,
			},
		},
		Leases: map[overlay.NetworkID]map[overlay.NodeID]overlay.Signed{},
	}
	networks := map[overlay.NetworkID]overlay.Network{}
	for _, o := range s.Networks {
		lease, err := overlay.Sign(overlay.DomainLease, n.self.Key,
			overlay.Lease{
				V: 1, Network: o.ID, Node: self, Key: f.Nodes[self].Key, Index: s.Revision,
				Grants: o.Grants,
			})
		if err != nil {
			return nil, overlay.Errorf(overlay.Exhausted,
				"the addresses in use in network %s are too fragmented; detach workloads or use another network: %w",
				o.Name, err)
		}
		networks[o.ID] = o.Network
		f.Leases[o.ID] = map[overlay.NodeID]overlay.Signed{self: lease}
	}
	f.Networks = immutable.Of(networks)
	return f, nil
}
