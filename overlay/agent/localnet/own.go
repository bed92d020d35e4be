// Package localnet keeps the networks of a single node, which need no cluster: what managers are
// for a cluster's networks, it is for those. An agent has both by it: as one set of facts, one
// control and one circle of peers, each of which goes by the network.
//
// A node's own leases and records are signed by itself. Nobody else ever reads them.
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

// Pool4 is where IPv4 subnets come from that nobody names, each a /24. It is beside
// that of clusters.
var Pool4 = netip.MustParsePrefix("10.96.0.0/12")

const (
	bits4 = 24
	bits6 = 64
)

// State is what lasts.
type State struct {
	V        int       `json:"v"`
	Revision uint64    `json:"revision"` // counts changes
	Networks []Network `json:"networks"`
}

// Network is one network, with the addresses that the agent may use.
type Network struct {
	overlay.Network
	Grants []overlay.GrantedRange `json:"grants,omitempty"`
	// what its IPAM driver calls its subnets, in their order
	Pools []string `json:"pools,omitempty"`
}

// Store keeps the state on the node's disk.
type Store interface {
	SaveOwn(State) error
	LoadOwn() (State, error)
}

// Config is what Networks work with. All fields are required.
type Config struct {
	Store  Store
	Routes func() ([]netip.Prefix, error)  // the destinations that the host routes
	Random func([]byte)                    // fills the slice with random bytes
	IPAM   func(name string) (IPAM, error) // another's driver
	News   wake.Signal                     // sent when the networks, or what is in them, change
}

// Self is the node, as it signs. In a new cluster it is another.
type Self struct {
	ID   overlay.NodeID
	Name string
	Key  ed25519.PrivateKey
}

// Networks are a node's own networks. It is safe for concurrent use.
type Networks struct {
	Config

	mu     sync.Mutex
	self   Self
	state  State
	facts  *overlay.Facts // nil before the node is known
	joint  joint
	claims map[overlay.NetworkID]map[overlay.EndpointID]*overlay.Claim
}

// Open loads the networks that the node has. They can be used once it is said who the node is.
func Open(c Config) (*Networks, error) {
	s, err := c.Store.LoadOwn()
	return &Networks{
		Config: c, state: s, claims: map[overlay.NetworkID]map[overlay.EndpointID]*overlay.Claim{},
	}, err
}

// Be says who the node is from now on. What an agent has stated before is forgotten: the next one
// states it anew.
func (n *Networks) Be(self Self) (err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.self = self
	clear(n.claims)
	n.facts, err = n.factsOf(n.state)
	return err
}

// Create makes a network.
func (n *Networks) Create(spec overlay.NetworkSpec) (overlay.NetworkRow, error) {
	if !spec.HasRemoteIPAM() || n.Has(spec.Name) {
		return n.create(spec, nil)
	}
	if err := spec.Validate(); err != nil {
		return overlay.NetworkRow{}, err
	}
	spec, pools, err := n.borrow(spec)
	if err != nil {
		return overlay.NetworkRow{}, err
	}
	row, err := n.create(spec, pools)
	if err != nil {
		// the first error says more
		_ = n.giveBack(Network{Network: overlay.Network{NetworkSpec: spec}, Pools: pools})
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
			"network %q is there already; choose another name, or remove it with `heddle network rm %s`", spec.Name, spec.Name)
	}
	spec.Internal = spec.Internal || spec.IsOnHostSegment() && spec.Parent() == ""
	if spec, err = n.complete(spec, routes); err != nil {
		return overlay.NetworkRow{}, err
	}
	if err := n.share(spec, -1); err != nil {
		return overlay.NetworkRow{}, err
	}
	var id [16]byte
	n.Random(id[:])
	next := n.next()
	made := Network{
		Network: overlay.Network{
			ID: overlay.NewID[overlay.NetworkID](id), NetworkSpec: spec, Created: next.Revision,
		}, Pools: pools,
	}
	next.Networks = append(next.Networks, made)
	if err := n.become(next); err != nil {
		return overlay.NetworkRow{}, err
	}
	return n.row(made), nil
}

// share refuses a network that can't stand on a link beside another one than that at i.
// Called with mu held.
func (n *Networks) share(spec overlay.NetworkSpec, i int) error {
	for j, o := range n.state.Networks {
		if j != i {
			if err := ipam.Beside(spec, o.NetworkSpec); err != nil {
				return err
			}
		}
	}
	return nil
}

// complete is the spec with subnets and gateways, beside what the host routes and what
// other networks have.
func (n *Networks) complete(
	spec overlay.NetworkSpec, routes []netip.Prefix,
) (overlay.NetworkSpec, error) {
	return ipam.Complete(spec, func(v4 bool, beside []netip.Prefix) (netip.Prefix, error) {
		return n.free(v4, 0, slices.Concat(beside, routes))
	})
}

// Subnet is one that a network of this node could have, beside what the host routes.
// If bits is 0, it has the default size.
func (n *Networks) Subnet(v4 bool, bits int, beside []netip.Prefix) (netip.Prefix, error) {
	routes, err := n.Routes()
	if err != nil {
		return netip.Prefix{}, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.free(v4, bits, slices.Concat(beside, routes))
}

// free is the first subnet of the pool that neither another network has nor what it
// is to be beside.
func (n *Networks) free(v4 bool, length int, beside []netip.Prefix) (netip.Prefix, error) {
	pool, bits, example := Pool4, bits4, "10.20.0.0/16"
	if !v4 {
		pool, bits, example = n.pool6(), bits6, "fd00:20::/64"
	}
	p, ok := ipam.NextSubnet([]netip.Prefix{pool}, v4, cmp.Or(length, bits), n.used(), beside)
	if !ok {
		return p, overlay.Errorf(overlay.Exhausted,
			"no subnet of %s is free beside what this host routes; name one with --subnet %s", pool,
			example)
	}
	return p, nil
}

// used are the addresses of all networks.
func (n *Networks) used() *ipam.Set {
	var used ipam.Set
	for _, o := range n.state.Networks {
		for _, s := range o.Subnets {
			used.Add(ipam.PrefixRange(s.Prefix))
		}
	}
	return &used
}

// pool6 is the node's own ULA prefix (RFC 4193), from its ID, which is random.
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
			"network %s can't be renamed: there is a network %q already; take another name", ref,
			u.Name)
	}
	if o := n.state.Networks[i]; o.HasRemoteIPAM() && len(u.Subnets) > 0 {
		return overlay.NetworkRow{}, overlay.Errorf(overlay.Unsupported,
			"network %s keeps the subnets that it has from the IPAM driver %s; make another network", o.Name, o.IPAM.Driver)
	}
	next := n.next()
	for _, a := range u.Allow.Addresses {
		for _, e := range n.row(n.state.Networks[i]).Endpoints {
			if e.IPv4.Addr() == a || e.IPv6.Addr() == a {
				return overlay.NetworkRow{}, overlay.Errorf(overlay.InUse,
					"address %s of network %s is in use by %s; take another, or detach that", a,
					ref, e.Name)
			}
		}
		next.Networks[i].Grants = without(next.Networks[i].Grants, a)
	}
	spec := next.Networks[i].Moved(u.Parents)
	if link := u.Parents[overlay.OtherNodes]; link != "" && link == spec.Parent() {
		u.Parents = nil
	}
	if next.Networks[i].NetworkSpec, err = ipam.Update(spec, u); err == nil {
		err = n.share(next.Networks[i].NetworkSpec, i)
	}
	if err == nil {
		err = n.become(next)
	}
	return n.row(n.state.Networks[i]), err
}

// without takes an address out of what is granted.
func without(grants []overlay.GrantedRange, a netip.Addr) []overlay.GrantedRange {
	for _, g := range grants {
		if g.Has(a) {
			left, _ := overlay.Split(grants,
				[]overlay.GrantedRange{{First: a, Last: a, Index: g.Index}})
			return left
		}
	}
	return grants
}

// Remove removes a network that nothing is attached to.
func (n *Networks) Remove(ref string) error {
	gone, err := n.remove(ref)
	if err != nil {
		return err
	}
	if err := n.giveBack(gone); err != nil {
		return overlay.Errorf(overlay.KindOf(err),
			"network %s is removed, but its IPAM driver may not know: %w", gone.Name, err)
	}
	return nil
}

func (n *Networks) remove(ref string) (gone Network, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	i, err := n.find(ref)
	if err != nil {
		return gone, err
	}
	gone = n.state.Networks[i]
	if eps := n.row(gone).Endpoints; len(eps) > 0 {
		var names []string
		for _, e := range eps {
			names = append(names, e.Name)
		}
		return gone, overlay.Errorf(overlay.InUse, "network %s is in use by %s; detach them first",
			gone.Name, overlay.Several(names))
	}
	next := n.next()
	next.Networks = slices.Delete(next.Networks, i, i+1)
	if err := n.become(next); err != nil {
		return gone, err
	}
	delete(n.claims, gone.ID)
	return gone, nil
}

// Row is a network's row.
func (n *Networks) Row(ref string) (overlay.NetworkRow, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	i, err := n.find(ref)
	if err != nil {
		return overlay.NetworkRow{}, err
	}
	return n.row(n.state.Networks[i]), nil
}

// Rows are all networks' rows, sorted by name.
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

// Twins says which of the networks have the names of others, of the cluster, and what the
// names mean then.
func (n *Networks) Twins(theirs map[string]overlay.NetworkID) (out []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, o := range n.state.Networks {
		if id, both := theirs[o.Name]; both {
			out = append(out,
				fmt.Sprintf("both this node and the cluster have a network %s: here the name means the node's own, and the cluster's is found by its ID %s; give one of them another name", o.Name, id.Short()))
		}
	}
	return out
}

func (n *Networks) row(o Network) overlay.NetworkRow {
	return rows.Network(o.Network, n.facts.Nodes, n.facts.Leases[o.ID],
		slices.Collect(maps.Values(n.claims[o.ID])))
}

// Any says whether there are any.
func (n *Networks) Any() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.state.Networks) > 0
}

// Has says whether one of them has the name or the ID, whole.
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

// next is a copy of the state, for a change.
func (n *Networks) next() State {
	return State{V: 1, Revision: n.state.Revision + 1, Networks: slices.Clone(n.state.Networks)}
}

// become makes a state the one that counts, once it is on the disk.
func (n *Networks) become(s State) error {
	f, err := n.factsOf(s)
	if err != nil {
		return err
	}
	if err := n.Store.SaveOwn(s); err != nil {
		return err
	}
	n.state, n.facts = s, f
	n.News.Send()
	return nil
}

// factsOf is a state as an agent takes it: a cluster of one node, whose managers are itself. There
// are no other networks, so that what an agent still has of a cluster's goes.
func (n *Networks) factsOf(s State) (*overlay.Facts, error) {
	self := n.self.ID
	f := &overlay.Facts{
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
				"network %s is in use by too many separate runs of addresses; detach workloads, or use another network: %w", o.Name, err)
		}
		networks[o.ID] = o.Network
		f.Leases[o.ID] = map[overlay.NodeID]overlay.Signed{self: lease}
	}
	f.Networks = immutable.Of(networks)
	return f, nil
}
