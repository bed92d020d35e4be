// Package calls has what people and nodes ask about networks, services, nodes and tokens: each call
// once, with who may make it, who answers, and what it waits for. The managers answer all of them,
// a node those about its own networks. docs/openapi.json is written from them.
package calls

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
)

// Networks answers for networks. They are named by a name, an ID or the beginning of one.
type Networks interface {
	Networks(context.Context) ([]overlay.NetworkRow, error)
	Network(context.Context, string) (overlay.NetworkRow, error)
	CreateNetwork(context.Context, overlay.NetworkSpec) (overlay.NetworkRow, error)
	UpdateNetwork(context.Context, string, overlay.NetworkUpdate) (overlay.NetworkRow, error)
	RemoveNetwork(context.Context, string) error
	Endpoints(context.Context) ([]overlay.Endpoint, error)
}

// Cluster answers for a cluster.
type Cluster interface {
	Networks
	Addresses
	UpdateCluster(context.Context, overlay.ClusterUpdate) (overlay.Params, error)

	Services(context.Context) ([]overlay.ServiceRow, error)
	// Service finds one as overlay.FindService does.
	Service(context.Context, string) (overlay.ServiceRow, error)
	CreateService(context.Context, overlay.ServiceRequest) (overlay.ServiceRow, error)
	UpdateService(context.Context, string, overlay.ServiceUpdate) (overlay.ServiceRow, error)
	RemoveService(context.Context, string) error

	Nodes(context.Context) ([]overlay.NodeRow, error)
	UpdateNode(context.Context, string, overlay.NodeUpdate) (overlay.NodeRow, error)
	// RemoveNode removes another node for good; with force also one that is up.
	RemoveNode(ctx context.Context, ref string, force bool) error

	Tokens(context.Context) ([]overlay.TokenRow, error)
	CreateToken(context.Context, overlay.TokenRequest) (overlay.TokenReply, error)
	// RotateTokens revokes all tokens of the role and makes a new one.
	RotateTokens(context.Context, overlay.TokenRequest) (overlay.TokenReply, error)
	RevokeToken(context.Context, string) error

	// UnlockKey opens managers' disks after a restart.
	UnlockKey(context.Context) (UnlockKey, error)
	// ChangeUnlockKey has the managers lock their disks with a new key, or no more.
	ChangeUnlockKey(context.Context, LockRequest) (UnlockKey, error)
	// Keys are the cluster's keys, each with the nodes for which its replacement waits.
	Keys(context.Context) ([]overlay.KeyRow, error)
	// ReplaceKeys begins to replace keys where that is not under way. It does not wait for the end.
	ReplaceKeys(context.Context, overlay.KeyChange) ([]overlay.KeyRow, error)

	Backup(context.Context) (overlay.Backup, error)
}

// UnlockKey is the key that opens the managers' disks after a restart.
type UnlockKey struct {
	Key string `json:"key"` // empty: the disks are not locked
}

// LockRequest changes how the managers' disks are locked.
type LockRequest struct {
	Open bool `json:"open,omitempty"` // no more; else with a new key
}
