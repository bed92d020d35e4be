package calls

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
)

var (
	networks = On(Member, Fresh, "GET /v1/networks?scope",
		"List networks.", List(Networks.Networks))
	network = On(Member, Fresh, "GET /v1/networks/{ref}",
		"Inspect a network and its endpoints.", Find(Networks.Network))
	createNetwork = On(Member, Leader, "POST /v1/networks",
		"Create a network.", With(Networks.CreateNetwork)).Needs(createNetworkLevel)
	updateNetwork = On(Member, Leader, "PATCH /v1/networks/{ref}",
		"Update a network. Allowed addresses and sources can be changed only on a manager.",
		Change(Networks.UpdateNetwork)).Needs(updateNetworkLevel)
	removeNetwork = On(Member, Leader, "DELETE /v1/networks/{ref}",
		"Remove a network that has no endpoints.", Remove(Networks.RemoveNetwork))
	endpoints = On(Member, Fresh, "GET /v1/endpoints?scope&local",
		"List endpoints.", List(Networks.Endpoints))
	updateCluster = On(Operator, Leader, "PATCH /v1/cluster",
		"Update the cluster's address pools, publishable ports, key rotation, transit subnet or workers' write access.",
		With(Cluster.UpdateCluster)).Needs(updateClusterLevel)

	services = On(Member, Fresh, "GET /v1/services",
		"List services and their backends.", List(Cluster.Services))
	service = On(Member, Fresh, "GET /v1/services/{ref}",
		"Inspect a service. The reference may also be NETWORK/NAME.", Find(Cluster.Service))
	createService = On(Member, Leader, "POST /v1/services",
		"Create a service.", With(Cluster.CreateService)).
		Needs(func(r overlay.ServiceRequest) (int, string) {
			if !r.Policy.IsZero() {
				return overlay.IngressLevel, overlay.SettingPolicy
			}
			return portsLevel(r.Ports, r.Publish)
		})
	updateService = On(Member, Leader, "PATCH /v1/services/{ref}",
		"Update a service.", Change(Cluster.UpdateService)).
		Needs(func(u overlay.ServiceUpdate) (int, string) {
			if !u.Policy.IsZero() {
				return overlay.IngressLevel, overlay.SettingPolicy
			}
			if u.Moves() {
				return 8, "changing a service's networks"
			}
			return portsLevel(u.Ports, u.Publish)
		})
	removeService = On(Member, Leader, "DELETE /v1/services/{ref}",
		"Remove a service.", Remove(Cluster.RemoveService))

	nodes = On(Member, Fresh, "GET /v1/nodes",
		"List nodes.", List(Cluster.Nodes))
	updateNode = On(Operator, Leader, "PATCH /v1/nodes/{ref}",
		"Update a node's labels, role or availability.", Change(Cluster.UpdateNode)).
		Needs(func(u overlay.NodeUpdate) (int, string) {
			if len(u.Labels)+len(u.DropLabels) > 0 {
				return 8, "labelling a node"
			}
			return 0, ""
		})
	removeNode = On(Operator, Leader, "DELETE /v1/nodes/{ref}?force",
		"Permanently remove a node from the cluster.", handleRemoveNode)

	tokens = On(Operator, Fresh, "GET /v1/tokens",
		"List join tokens.", List(Cluster.Tokens))
	createToken = On(Operator, Leader, "POST /v1/tokens",
		"Create a join token.", With(Cluster.CreateToken))
	rotateTokens = On(Operator, Leader, "POST /v1/tokens/rotate",
		"Create a join token and revoke all others for the same role.", With(Cluster.RotateTokens))
	revokeToken = On(Operator, Leader, "DELETE /v1/tokens/{ref}",
		"Revoke a join token.", Remove(Cluster.RevokeToken))

	unlockKey = On(Operator, Fresh, "GET /v1/cluster/unlock-key",
		"Get the key that unlocks managers after a restart. It is empty if autolock is disabled.",
		List(Cluster.UnlockKey))
	changeUnlockKey = On(Operator, Leader, "POST /v1/cluster/unlock-key",
		"Enable autolock with a new unlock key, or disable it.",
		With(Cluster.ChangeUnlockKey)).
		Needs(func(LockRequest) (int, string) { return 7, "changing autolock" })
	keys = On(Member, Fresh, "GET /v1/cluster/keys",
		"List the cluster's keys, with their age and rotation status.",
		List(Cluster.Keys))
	replaceKeys = On(Operator, Leader, "POST /v1/cluster/keys",
		"Start rotating the CA, or the signing and gossip keys.",
		With(Cluster.ReplaceKeys)).
		Needs(func(overlay.KeyChange) (int, string) {
			return overlay.KeysLevel, "rotating the cluster's keys"
		})

	backup = On(Operator, Fresh, "GET /v1/backup",
		"Back up the cluster state, including the cluster's secret keys.",
		List(Cluster.Backup))
)

// Of returns all calls of this package, bound to c.
func Of(c Cluster) []Served {
	return append([]Served{
		networks.By(c), network.By(c),
		createNetwork.By(c), updateNetwork.By(c), removeNetwork.By(c),
		endpoints.By(c), updateCluster.By(c),
		services.By(c), service.By(c),
		createService.By(c), updateService.By(c), removeService.By(c),
		addresses.By(c), createAddress.By(c), removeAddress.By(c),
		nodes.By(c), updateNode.By(c), removeNode.By(c),
		tokens.By(c), createToken.By(c), rotateTokens.By(c), revokeToken.By(c),
		unlockKey.By(c), changeUnlockKey.By(c), keys.By(c), replaceKeys.By(c), backup.By(c),
	}, append(policyCalls(c), egressIPCalls(c)...)...)
}

func handleRemoveNode(ctx context.Context, c Cluster, to To, _ None) (None, error) {
	return None{}, c.RemoveNode(ctx, to.Ref, to.Flag("force"))
}

// The following functions return the feature level that a request requires. An older manager would
// reject the request, or silently ignore part of it.

func createNetworkLevel(s overlay.NetworkSpec) (level int, what string) {
	switch {
	case s.HasMulticast():
		return overlay.MulticastLevel, overlay.EnablingMulticast
	case !s.Allow.IsZero():
		return 6, "allowing additional addresses or sources"
	case s.Shared:
		return 5, "creating a cluster-scoped network with a node-local driver"
	case s.Encrypted:
		return 3, "creating an encrypted network"
	}
	return 0, ""
}

func updateNetworkLevel(u overlay.NetworkUpdate) (level int, what string) {
	switch {
	case u.Multicast != overlay.MulticastUpdate{}:
		return overlay.MulticastLevel, overlay.EnablingMulticast
	case !u.Allow.IsZero() || !u.Disallow.IsZero():
		return 6, "allowing additional addresses or sources"
	case u.Name != "" || len(u.Parents) > 0:
		return 5, "renaming a network or changing its parent interfaces"
	}
	return 2, "updating a network"
}

func updateClusterLevel(u overlay.ClusterUpdate) (level int, what string) {
	if u.ReadOnlyWorkers != nil {
		return overlay.ReadOnlyWorkersLevel, overlay.SettingReadOnlyWorkers
	}
	if u.TransitSubnet.IsValid() {
		return overlay.CoexistenceLevel, overlay.ChangingTransit
	}
	if u.RotateKeys != 0 || u.RotateCA != 0 {
		return overlay.KeysLevel, "setting a key rotation interval"
	}
	if u.Publishable != nil {
		return 6, "setting the ports that workers may publish"
	}
	return 2, "adding an address pool"
}

func portsLevel(ports []overlay.ServicePort, publish []overlay.Publish) (level int, what string) {
	if what, is := overlay.NewPorts(ports, publish); is {
		return overlay.PortsLevel, what
	}
	return 0, ""
}
