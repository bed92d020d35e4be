package calls

import "github.com/heddle-net/heddle/overlay"

// The functions in this file return the feature level that a request requires, and the name of the
// operation for errors. An older manager would reject the request, or silently ignore part of it.

// anyLevel is the level of a request that needs no check.
const anyLevel = 0

// needsLevel returns the function for a call whose requests all require the same level.
func needsLevel[In any](level int, operation string) func(In) (int, string) {
	return func(In) (int, string) { return level, operation }
}

func createNetworkLevel(s overlay.NetworkSpec) (level int, operation string) {
	switch {
	case s.HasMulticast():
		return overlay.MulticastLevel, overlay.EnablingMulticast
	case !s.Allow.IsZero():
		return overlay.AllowanceLevel, "allowing additional addresses or sources"
	case s.Shared:
		return overlay.SharedNetworkLevel, "creating a cluster-scoped network with a node-local driver"
	case s.Encrypted:
		return overlay.EncryptionLevel, "creating an encrypted network"
	}
	return anyLevel, ""
}

func updateNetworkLevel(u overlay.NetworkUpdate) (level int, operation string) {
	switch {
	case u.Multicast != overlay.MulticastUpdate{}:
		return overlay.MulticastLevel, overlay.EnablingMulticast
	case !u.Allow.IsZero() || !u.Disallow.IsZero():
		return overlay.AllowanceLevel, "allowing additional addresses or sources"
	case u.Name != "" || len(u.Parents) > 0:
		return overlay.NetworkRenameLevel, "renaming a network or changing its parent interfaces"
	}
	return overlay.NetworkUpdateLevel, "updating a network"
}

func updateClusterLevel(u overlay.ClusterUpdate) (level int, operation string) {
	switch {
	case u.ElectionTimeout != 0:
		return overlay.ElectionTimeoutLevel, overlay.SettingElectionTimeout
	case u.ReadOnlyWorkers != nil:
		return overlay.ReadOnlyWorkersLevel, overlay.SettingReadOnlyWorkers
	case u.TransitSubnet.IsValid():
		return overlay.CoexistenceLevel, overlay.ChangingTransit
	case u.RotateKeys != 0 || u.RotateCA != 0:
		return overlay.KeysLevel, "setting a key rotation interval"
	case u.Publishable != nil:
		return overlay.PublishableLevel, "setting the ports that workers may publish"
	}
	return overlay.AddPoolLevel, "adding an address pool"
}

func createServiceLevel(r overlay.ServiceRequest) (level int, operation string) {
	if len(r.IngressNodes) > 0 {
		return overlay.IngressNodesLevel, overlay.SettingIngressNodes
	}
	if overlay.HasLongLabels(r.Labels) {
		return overlay.LongLabelsLevel, overlay.SettingLongLabels
	}
	if r.NeedsNamesLevel() {
		return overlay.ServiceNamesLevel, overlay.SettingServiceNames
	}
	if r.Policy.CloseAfter != 0 {
		return overlay.CloseAfterLevel, overlay.SettingCloseAfter
	}
	if !r.Policy.IsZero() {
		return overlay.IngressLevel, overlay.SettingPolicy
	}
	return portsLevel(r.Ports, r.Publish)
}

func updateServiceLevel(u overlay.ServiceUpdate) (level int, operation string) {
	switch {
	case u.IngressNodes != nil:
		return overlay.IngressNodesLevel, overlay.SettingIngressNodes
	case overlay.HasLongLabels(u.Labels):
		return overlay.LongLabelsLevel, overlay.SettingLongLabels
	case u.NeedsNamesLevel():
		return overlay.ServiceNamesLevel, overlay.SettingServiceNames
	case u.Policy.CloseAfter != nil:
		return overlay.CloseAfterLevel, overlay.SettingCloseAfter
	case !u.Policy.IsZero():
		return overlay.IngressLevel, overlay.SettingPolicy
	case u.Moves():
		return overlay.ServiceNetworksLevel, "changing a service's networks"
	}
	return portsLevel(u.Ports, u.Publish)
}

func portsLevel(ports []overlay.ServicePort, publish []overlay.Publish) (level int, operation string) {
	if operation, required := overlay.NewPorts(ports, publish); required {
		return overlay.PortsLevel, operation
	}
	return anyLevel, ""
}

func updateNodeLevel(u overlay.NodeUpdate) (level int, operation string) {
	if len(u.Labels)+len(u.DropLabels) > 0 {
		return overlay.NodeLabelsLevel, "labelling a node"
	}
	return anyLevel, ""
}

func applyPolicyLevel(r overlay.PolicyRequest) (level int, operation string) { return r.Policy.Level() }
