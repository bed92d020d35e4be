package state

import (
	"crypto/ed25519"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// View is the state at one revision. Its maps are shared and must not be modified. It contains the
// cluster's secrets and must never leave the manager.
type View struct {
	Revision uint64 // Raft index of the newest change; 0 before Init
	overlay.Place
	Level      int // the cluster's feature level
	Params     overlay.Params
	CA         []byte             // certificate, DER
	CAKey      ed25519.PrivateKey // secret
	Former     [][]byte           // certificates that link previous CAs to this one
	Made       overlay.KeyTimes
	Ring       []overlay.RingKey
	GossipKeys [][]byte // secret
	UnlockKey  []byte   // secret; nil if autolock is off
	Nodes      map[overlay.NodeID]overlay.Node
	Removals   map[overlay.NodeID]overlay.Signed
	Tokens     map[string]Token // by ID, including revoked and used-up tokens

	networks    map[overlay.NetworkID]*network
	services    map[overlay.ServiceID]*overlay.Service
	members     map[overlay.NodeID]member
	lastRemoval uint64 // index of the newest removal

	gossipRotation  gossipRotation
	signingRotation signingRotation
	caRotation      uint64
}

func (t *tables) newView() *View {
	return &View{
		Revision:   t.revision,
		Place:      t.Place,
		Level:      t.level,
		Params:     t.Params,
		CA:         t.CA,
		CAKey:      t.CAKey,
		Former:     t.Former,
		Made:       t.keyTimes(),
		Ring:       t.Ring,
		GossipKeys: t.GossipKeys,
		UnlockKey:  t.UnlockKey,
		Nodes:      t.nodes.share(),
		Removals:   t.removals.share(),
		Tokens:     t.tokens.share(),

		networks:    t.networks.share(),
		services:    t.services.share(),
		members:     t.members.share(),
		lastRemoval: t.lastRemoval,

		gossipRotation:  t.GossipRotation,
		signingRotation: t.SigningRotation,
		caRotation:      t.CARotation,
	}
}

// Ready reports whether the cluster has been initialized.
func (v *View) Ready() bool { return v.Cluster != "" }

// Network returns the network with the given ID.
func (v *View) Network(id overlay.NetworkID) (overlay.Network, bool) {
	n, ok := v.networks[id]
	if !ok {
		return overlay.Network{}, false
	}
	return n.def, true
}

// CountNetworks returns the number of networks.
func (v *View) CountNetworks() int { return len(v.networks) }

// Counts holds the number of rows in each table.
type Counts struct{ Nodes, Networks, Services int }

// Counts returns the row counts of the view.
func (v *View) Counts() Counts {
	return Counts{Nodes: len(v.Nodes), Networks: len(v.networks), Services: len(v.services)}
}

// Networks returns all networks, sorted by name.
func (v *View) Networks() []overlay.Network {
	rows := slices.SortedFunc(maps.Values(v.networks), func(a, b *network) int {
		return strings.Compare(a.def.Name, b.def.Name)
	})
	networks := make([]overlay.Network, len(rows))
	for i, n := range rows {
		networks[i] = n.def
	}
	return networks
}

// Services returns all services by ID. The result is shared and must not be modified.
func (v *View) Services() map[overlay.ServiceID]*overlay.Service { return v.services }

// Leases returns a network's leases by participant.
func (v *View) Leases(id overlay.NetworkID) map[overlay.NodeID]overlay.Signed {
	if n, ok := v.networks[id]; ok {
		return n.leases
	}
	return nil
}

// Managers returns the managers, sorted by ID.
func (v *View) Managers() []overlay.Node {
	var managers []overlay.Node
	for _, id := range sortedKeys(v.Nodes) {
		if v.Nodes[id].Role == overlay.Manager {
			managers = append(managers, v.Nodes[id])
		}
	}
	return managers
}
