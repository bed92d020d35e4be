package calls

import (
	"context"
	"net/url"

	"github.com/heddle-net/heddle/overlay"
)

var _ Cluster = Client{}

var noBody None

// Networks lists the networks.
func (c Client) Networks(ctx context.Context) ([]overlay.NetworkRow, error) {
	return listNetworks.Ask(ctx, c, To{}, noBody)
}

// Network returns the network with the given name, ID or ID prefix.
func (c Client) Network(ctx context.Context, ref string) (overlay.NetworkRow, error) {
	return getNetwork.Ask(ctx, c, To{Ref: ref}, noBody)
}

// CreateNetwork creates a network.
func (c Client) CreateNetwork(
	ctx context.Context, in overlay.NetworkSpec,
) (overlay.NetworkRow, error) {
	return createNetwork.Ask(ctx, c, To{}, in)
}

// UpdateNetwork changes the settings of a network.
func (c Client) UpdateNetwork(
	ctx context.Context, ref string, in overlay.NetworkUpdate,
) (overlay.NetworkRow, error) {
	return updateNetwork.Ask(ctx, c, To{Ref: ref}, in)
}

// RemoveNetwork removes a network that has no endpoints.
func (c Client) RemoveNetwork(ctx context.Context, ref string) error {
	_, err := removeNetwork.Ask(ctx, c, To{Ref: ref}, noBody)
	return err
}

// Endpoints lists the endpoints.
func (c Client) Endpoints(ctx context.Context) ([]overlay.Endpoint, error) {
	return listEndpoints.Ask(ctx, c, To{}, noBody)
}

// UpdateCluster changes the cluster's parameters and returns the new ones.
func (c Client) UpdateCluster(
	ctx context.Context, in overlay.ClusterUpdate,
) (overlay.Params, error) {
	return updateCluster.Ask(ctx, c, To{}, in)
}

// Services lists the services and their backends.
func (c Client) Services(ctx context.Context) ([]overlay.ServiceRow, error) {
	return listServices.Ask(ctx, c, To{}, noBody)
}

// Service returns one service. See [overlay.FindService] for the forms of ref.
func (c Client) Service(ctx context.Context, ref string) (overlay.ServiceRow, error) {
	return getService.Ask(ctx, c, To{Ref: ref}, noBody)
}

// CreateService creates a service.
func (c Client) CreateService(
	ctx context.Context, in overlay.ServiceRequest,
) (overlay.ServiceRow, error) {
	return createService.Ask(ctx, c, To{}, in)
}

// UpdateService changes the settings of a service.
func (c Client) UpdateService(
	ctx context.Context, ref string, in overlay.ServiceUpdate,
) (overlay.ServiceRow, error) {
	return updateService.Ask(ctx, c, To{Ref: ref}, in)
}

// RemoveService removes a service.
func (c Client) RemoveService(ctx context.Context, ref string) error {
	_, err := removeService.Ask(ctx, c, To{Ref: ref}, noBody)
	return err
}

// Nodes lists the nodes.
func (c Client) Nodes(ctx context.Context) ([]overlay.NodeRow, error) {
	return listNodes.Ask(ctx, c, To{}, noBody)
}

// UpdateNode changes a node's settings.
func (c Client) UpdateNode(
	ctx context.Context, ref string, in overlay.NodeUpdate,
) (overlay.NodeRow, error) {
	return updateNode.Ask(ctx, c, To{Ref: ref}, in)
}

// RemoveNode permanently removes another node. A running node is removed only if force is set.
func (c Client) RemoveNode(ctx context.Context, ref string, force bool) error {
	to := To{Ref: ref}
	if force {
		to.Query = url.Values{"force": {"1"}}
	}
	_, err := removeNode.Ask(ctx, c, to, noBody)
	return err
}

// Tokens lists the join tokens.
func (c Client) Tokens(ctx context.Context) ([]overlay.TokenRow, error) {
	return listTokens.Ask(ctx, c, To{}, noBody)
}

// CreateToken creates a join token.
func (c Client) CreateToken(
	ctx context.Context, in overlay.TokenRequest,
) (overlay.TokenReply, error) {
	return createToken.Ask(ctx, c, To{}, in)
}

// RotateTokens revokes all join tokens of the role and creates a new one.
func (c Client) RotateTokens(
	ctx context.Context, in overlay.TokenRequest,
) (overlay.TokenReply, error) {
	return rotateTokens.Ask(ctx, c, To{}, in)
}

// RevokeToken revokes a join token.
func (c Client) RevokeToken(ctx context.Context, id string) error {
	_, err := revokeToken.Ask(ctx, c, To{Ref: id}, noBody)
	return err
}

// UnlockKey returns the key that unlocks managers after a restart.
func (c Client) UnlockKey(ctx context.Context) (UnlockKey, error) {
	return getUnlockKey.Ask(ctx, c, To{}, noBody)
}

// ChangeUnlockKey enables autolock with a new key, or disables it.
func (c Client) ChangeUnlockKey(
	ctx context.Context, in LockRequest,
) (UnlockKey, error) {
	return changeUnlockKey.Ask(ctx, c, To{}, in)
}

// Keys lists the cluster's keys.
func (c Client) Keys(ctx context.Context) ([]overlay.KeyRow, error) {
	return listKeys.Ask(ctx, c, To{}, noBody)
}

// ReplaceKeys starts a key rotation. It does not wait for it to finish.
func (c Client) ReplaceKeys(ctx context.Context, in overlay.KeyChange) ([]overlay.KeyRow, error) {
	return replaceKeys.Ask(ctx, c, To{}, in)
}

// Backup returns a backup of the cluster state, including the cluster's secret keys.
func (c Client) Backup(ctx context.Context) (overlay.Backup, error) {
	return getBackup.Ask(ctx, c, To{}, noBody)
}
