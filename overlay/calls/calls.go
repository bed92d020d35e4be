// Package calls declares the API for networks, services, nodes and tokens. Each call is declared
// once, with the privilege and feature level that it requires and the node that serves it. The
// managers serve all calls, and each node serves those about its node-local networks.
// docs/openapi.json is generated from the declarations.
package calls

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
)

// Networks is the API for networks. A network is identified by name, ID or ID prefix.
type Networks interface {
	Networks(context.Context) ([]overlay.NetworkRow, error)
	Network(context.Context, string) (overlay.NetworkRow, error)
	CreateNetwork(context.Context, overlay.NetworkSpec) (overlay.NetworkRow, error)
	UpdateNetwork(context.Context, string, overlay.NetworkUpdate) (overlay.NetworkRow, error)
	RemoveNetwork(context.Context, string) error
	Endpoints(context.Context) ([]overlay.Endpoint, error)
}

// Cluster is the API for a cluster.
type Cluster interface {
	Networks
	Addresses
	UpdateCluster(context.Context, overlay.ClusterUpdate) (overlay.Params, error)

	Services(context.Context) ([]overlay.ServiceRow, error)
	// Service looks up a service as [overlay.FindService] does.
	Service(context.Context, string) (overlay.ServiceRow, error)
	CreateService(context.Context, overlay.ServiceRequest) (overlay.ServiceRow, error)
	UpdateService(context.Context, string, overlay.ServiceUpdate) (overlay.ServiceRow, error)
	RemoveService(context.Context, string) error

	Nodes(context.Context) ([]overlay.NodeRow, error)
	UpdateNode(context.Context, string, overlay.NodeUpdate) (overlay.NodeRow, error)
	// RemoveNode permanently removes another node. A running node is removed only if force is set.
	RemoveNode(ctx context.Context, ref string, force bool) error

	Tokens(context.Context) ([]overlay.TokenRow, error)
	CreateToken(context.Context, overlay.TokenRequest) (overlay.TokenReply, error)
	// RotateTokens revokes all join tokens of the role and creates a new one.
	RotateTokens(context.Context, overlay.TokenRequest) (overlay.TokenReply, error)
	RevokeToken(context.Context, string) error

	// UnlockKey returns the key that unlocks managers after a restart.
	UnlockKey(context.Context) (UnlockKey, error)
	// ChangeUnlockKey enables autolock with a new key, or disables it.
	ChangeUnlockKey(context.Context, LockRequest) (UnlockKey, error)
	// Keys lists the cluster's keys, each with the nodes that its rotation is waiting for.
	Keys(context.Context) ([]overlay.KeyRow, error)
	// ReplaceKeys starts a key rotation, unless one is in progress. It does not wait for it to
	// finish.
	ReplaceKeys(context.Context, overlay.KeyChange) ([]overlay.KeyRow, error)

	Backup(context.Context) (overlay.Backup, error)
}

// UnlockKey is the key that unlocks managers after a restart.
type UnlockKey struct {
	Key string `json:"key"` // empty if autolock is disabled
	// Warning is set after a change that some managers have not applied to their disks yet.
	Warning string `json:"warning,omitempty"`
}

// LockRequest changes the autolock setting.
type LockRequest struct {
	Open bool `json:"open,omitempty"` // disable autolock; otherwise a new key is generated
}
