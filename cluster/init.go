package cluster

import (
	"context"
	"crypto/ed25519"
	"encoding/hex"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
)

const clusterIDSize = 16 // bytes

// InitConfig describes a new single-node cluster.
type InitConfig struct {
	Name    string
	Control netip.AddrPort
	Gossip  netip.AddrPort
	Params  overlay.Params
}

// PendingCluster is a new cluster whose first manager has not started yet. It holds the cluster's
// secrets.
type PendingCluster struct {
	Identity pki.Identity // the first manager's; save it after Init
	init     state.Init
}

// Prepare generates a new cluster's CA, signing key and gossip key, and the first manager's
// certificate.
func Prepare(id pki.Identity, config InitConfig, now time.Time) (*PendingCluster, error) {
	place := overlay.Place{Cluster: hex.EncodeToString(randomBytes(clusterIDSize)), Epoch: 1}
	ca, err := pki.NewCA(place.Cluster, now)
	if err != nil {
		return nil, err
	}

	cert, err := ca.Sign(pki.Subject{Place: place, Node: id.Node, Role: overlay.Manager}, id.Public(), now)
	if err != nil {
		return nil, err
	}
	if id, err = id.Joined(place, cert, ca.Cert.Raw); err != nil {
		return nil, err
	}

	cmd := state.Init{
		Place:       place,
		Level:       state.Level,
		Params:      config.Params,
		CA:          ca.Cert.Raw,
		CAKey:       ca.Key,
		SigningKeys: [][]byte{randomBytes(ed25519.SeedSize)},
		GossipKeys:  [][]byte{randomBytes(state.GossipKeySize)},
		Node: state.NewNode{
			ID:      id.Node,
			Key:     id.Public(),
			Name:    config.Name,
			Control: config.Control,
			Gossip:  config.Gossip,
		},
	}
	return &PendingCluster{Identity: id, init: cmd}, nil
}

// Bootstrap makes this the first manager of a new cluster. Call it between Open and Run, then call
// Init.
func (m *Manager) Bootstrap(pending *PendingCluster) error {
	return m.raft.Bootstrap(pending.init.Node.Control)
}

// Init waits until this manager is the leader, then creates the cluster and its first worker token.
// Run must be running.
func (m *Manager) Init(ctx context.Context, pending *PendingCluster) (overlay.TokenReply, error) {
	if err := m.AwaitLeadership(ctx); err != nil {
		return overlay.TokenReply{}, err
	}
	if _, err := propose[state.NodeResult](ctx, m.consensus, "init", pending.init); err != nil {
		return overlay.TokenReply{}, err
	}
	return m.CreateToken(ctx, overlay.TokenRequest{Role: overlay.Worker})
}
