package calls

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
)

var (
	networks = On(Member, Fresh, "GET /v1/networks?scope",
		"Lists the networks.", List(Networks.Networks))
	network = On(Member, Fresh, "GET /v1/networks/{ref}",
		"Shows a network with what is in it.", Find(Networks.Network))
	createNetwork = On(Member, Leader, "POST /v1/networks",
		"Makes a network.", With(Networks.CreateNetwork)).Needs(creating)
	updateNetwork = On(Member, Leader, "PATCH /v1/networks/{ref}",
		"Changes a network; what workloads are allowed in it, on a manager alone.",
		Change(Networks.UpdateNetwork)).Needs(updating)
	removeNetwork = On(Member, Leader, "DELETE /v1/networks/{ref}",
		"Removes a network that has no endpoints.", Remove(Networks.RemoveNetwork))
	endpoints = On(Member, Fresh, "GET /v1/endpoints?scope&local",
		"Lists the endpoints.", List(Networks.Endpoints))
	updateCluster = On(Operator, Leader, "PATCH /v1/cluster",
		"Adds address pools, and says which ports workers may publish and how old keys get.",
		With(Cluster.UpdateCluster)).Needs(updatingCluster)

	services = On(Member, Fresh, "GET /v1/services",
		"Lists the services with what is behind them.", List(Cluster.Services))
	service = On(Member, Fresh, "GET /v1/services/{ref}",
		"Shows a service, which can also be named NETWORK/NAME.", Find(Cluster.Service))
	createService = On(Member, Leader, "POST /v1/services",
		"Makes a service.", With(Cluster.CreateService)).
		Needs(func(r overlay.ServiceRequest) (int, string) {
			if !r.Policy.IsZero() {
				return overlay.IngressLevel, overlay.SettingPolicy
			}
			return publishing(r.Ports, r.Publish)
		})
	updateService = On(Member, Leader, "PATCH /v1/services/{ref}",
		"Changes a service.", Change(Cluster.UpdateService)).
		Needs(func(u overlay.ServiceUpdate) (int, string) {
			if !u.Policy.IsZero() {
				return overlay.IngressLevel, overlay.SettingPolicy
			}
			if u.Moves() {
				return 8, "having a service in several networks, or in another,"
			}
			return publishing(u.Ports, u.Publish)
		})
	removeService = On(Member, Leader, "DELETE /v1/services/{ref}",
		"Removes a service.", Remove(Cluster.RemoveService))

	nodes = On(Member, Fresh, "GET /v1/nodes",
		"Lists the nodes.", List(Cluster.Nodes))
	updateNode = On(Operator, Leader, "PATCH /v1/nodes/{ref}",
		"Changes a node's labels, role or availability.", Change(Cluster.UpdateNode)).
		Needs(func(u overlay.NodeUpdate) (int, string) {
			if len(u.Labels)+len(u.DropLabels) > 0 {
				return 8, "labelling a node"
			}
			return 0, ""
		})
	removeNode = On(Operator, Leader, "DELETE /v1/nodes/{ref}?force",
		"Removes a node for good.", removal)

	tokens = On(Operator, Fresh, "GET /v1/tokens",
		"Lists the join tokens.", List(Cluster.Tokens))
	createToken = On(Operator, Leader, "POST /v1/tokens",
		"Makes a join token.", With(Cluster.CreateToken))
	rotateTokens = On(Operator, Leader, "POST /v1/tokens/rotate",
		"Makes a join token, and revokes all others of its role.", With(Cluster.RotateTokens))
	revokeToken = On(Operator, Leader, "DELETE /v1/tokens/{ref}",
		"Revokes a join token.", Remove(Cluster.RevokeToken))

	unlockKey = On(Operator, Fresh, "GET /v1/cluster/unlock-key",
		"Shows the key that opens managers' disks after a restart; none where they are not locked.",
		List(Cluster.UnlockKey))
	changeUnlockKey = On(Operator, Leader, "POST /v1/cluster/unlock-key",
		"Has the managers lock their disks with a new key, or no more.",
		With(Cluster.ChangeUnlockKey)).
		Needs(func(LockRequest) (int, string) { return 7, "locking the managers' disks" })
	keys = On(Member, Fresh, "GET /v1/cluster/keys",
		"Lists the cluster's keys: how old they are, and which are being replaced.",
		List(Cluster.Keys))
	replaceKeys = On(Operator, Leader, "POST /v1/cluster/keys",
		"Begins to replace the CA, or the signing key and the gossip key.",
		With(Cluster.ReplaceKeys)).
		Needs(func(overlay.KeyChange) (int, string) {
			return overlay.KeysLevel, "replacing the cluster's keys"
		})

	backup = On(Operator, Fresh, "GET /v1/backup",
		"Gives all that the managers agree on, with the cluster's secret keys.",
		List(Cluster.Backup))
)

// Of are all calls, as c answers them.
func Of(c Cluster) []Served {
	return []Served{
		networks.By(c), network.By(c),
		createNetwork.By(c), updateNetwork.By(c), removeNetwork.By(c),
		endpoints.By(c), updateCluster.By(c),
		services.By(c), service.By(c),
		createService.By(c), updateService.By(c), removeService.By(c),
		addresses.By(c), createAddress.By(c), removeAddress.By(c),
		nodes.By(c), updateNode.By(c), removeNode.By(c),
		tokens.By(c), createToken.By(c), rotateTokens.By(c), revokeToken.By(c),
		unlockKey.By(c), changeUnlockKey.By(c), keys.By(c), replaceKeys.By(c), backup.By(c),
	}
}

func removal(ctx context.Context, c Cluster, to To, _ None) (None, error) {
	return None{}, c.RemoveNode(ctx, to.Ref, to.Flag("force"))
}

// What a manager of an older version may not know, it would call unknown, or overlook.

func creating(s overlay.NetworkSpec) (level int, what string) {
	switch {
	case !s.Allow.IsZero():
		return 6, "allowing workloads other addresses than their own"
	case s.Shared:
		return 5, "making a network of each node for all"
	case s.Encrypted:
		return 3, "making an encrypted network"
	}
	return 0, ""
}

func updating(u overlay.NetworkUpdate) (level int, what string) {
	switch {
	case !u.Allow.IsZero() || !u.Disallow.IsZero():
		return 6, "allowing workloads other addresses than their own"
	case u.Name != "" || len(u.Parents) > 0:
		return 5, "renaming a network, or naming its parents,"
	}
	return 2, "updating a network"
}

func updatingCluster(u overlay.ClusterUpdate) (level int, what string) {
	if u.TransitSubnet.IsValid() {
		return overlay.CoexistenceLevel, overlay.ChangingTransit
	}
	if u.RotateKeys != 0 || u.RotateCA != 0 {
		return overlay.KeysLevel, "replacing keys after a time"
	}
	if u.Publishable != nil {
		return 6, "listing the ports that workers may publish"
	}
	return 2, "adding an address pool"
}

func publishing(ports []overlay.ServicePort, publish []overlay.Publish) (level int, what string) {
	if what, is := overlay.NewPorts(ports, publish); is {
		return overlay.PortsLevel, what
	}
	return 0, ""
}
