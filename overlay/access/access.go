// Package access decides what a node may do in a network: join it, assign tags, change it and take
// over its virtual machines. Decisions depend on node labels, which only managers can set, so every
// node can check the others without trusting them. The package is pure.
package access

import (
	"cmp"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
)

// LabelAcceptVM starts the node labels with which a manager lets a worker take over a virtual
// machine. The rest of the key is the VM's name, and the value lists networks, separated by commas.
const LabelAcceptVM = "heddle.accept-vm."

// CheckJoin returns an error if the network's policy excludes the node.
func CheckJoin(n overlay.Network, node overlay.Node) error {
	if n.Policy.AdmitsNode(node) {
		return nil
	}
	return overlay.Errorf(overlay.Denied,
		"node %s may not join network %s, whose policy requires the node labels %s; use another node, or run `%s` on a manager",
		node.Name, n.Name, n.Policy.Nodes, labelCommand(node, n.Policy.Nodes))
}

// CheckEncrypted returns an error if a NATed node would join an unencrypted overlay network. VXLAN
// cannot cross NAT, and trusts source addresses.
func CheckEncrypted(n overlay.Network, node overlay.Node) error {
	if !node.NATed() || n.Driver != overlay.DriverOverlay || n.Encrypted {
		return nil
	}
	return overlay.Errorf(overlay.Denied,
		"cannot use network %s on node %s: the node is behind NAT or a firewall, or lacks the cluster's address family, and the network is not encrypted; use a network created with `heddle network create --encrypted NAME`",
		n.Name, node.Name)
}

// CheckGateway returns an error if the node cannot be the gateway of the network's egress IPs,
// because it cannot join the network.
func CheckGateway(n overlay.Network, node overlay.Node) error {
	return cmp.Or(CheckEncrypted(n, node), CheckJoin(n, node))
}

// CheckAttach returns an error if the node may not attach a workload with the tags.
func CheckAttach(n overlay.Network, node overlay.Node, tags []string) error {
	if err := CheckJoin(n, node); err != nil {
		return err
	}

	for _, tag := range tags {
		if !n.Policy.MayAssign(node, tag) {
			return overlay.Errorf(overlay.Denied,
				"node %s may not assign tag %s in network %s, whose policy requires the node labels %s for it; use another node, or run `%s` on a manager",
				node.Name, tag, n.Name, n.Policy.Tags[tag], labelCommand(node, n.Policy.Tags[tag]))
		}
	}
	return nil
}

// labelCommand returns the command that makes the node match a selector.
func labelCommand(node overlay.Node, selector overlay.NodeSelector) string {
	command := "heddle node update " + node.Name
	for term := range strings.SplitSeq(string(selector), ",") {
		command += " --label-add " + shell.Quote(strings.TrimSpace(term))
	}
	return command
}

// Tags returns those of the tags that the node may assign. It returns tags itself if that is all of
// them.
func Tags(p *overlay.NetworkPolicy, node overlay.Node, tags []string) []string {
	denied := func(tag string) bool { return !p.MayAssign(node, tag) }
	if !p.RestrictsNodes() || !slices.ContainsFunc(tags, denied) {
		return tags
	}
	return slices.DeleteFunc(slices.Clone(tags), denied)
}

// IgnoredTags returns those of the tags that are not among the effective ones, or nil.
func IgnoredTags(tags, effective []string) []string {
	if len(tags) <= len(effective) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(tags), func(tag string) bool { return slices.Contains(effective, tag) })
}

// Protected reports whether only managers may change the network and its services.
func Protected(params overlay.Params, n overlay.Network) bool {
	return params.ReadOnlyWorkers || n.Policy.RestrictsNodes()
}

// CheckWorkerCreate returns an error if workers may not create networks.
func CheckWorkerCreate(params overlay.Params) error {
	if !params.ReadOnlyWorkers {
		return nil
	}
	return overlay.Errorf(overlay.Denied,
		"a worker cannot change networks or services, because the cluster has --read-only-workers set; run the command on a manager")
}

// CheckWorkerChange returns an error if workers may not change the network or its services.
func CheckWorkerChange(params overlay.Params, n overlay.Network) error {
	if n.Policy.RestrictsNodes() {
		return overlay.Errorf(overlay.Denied,
			"a worker cannot change network %s or its services, because its policy restricts nodes or tags; run the command on a manager",
			n.Name)
	}
	return CheckWorkerCreate(params)
}

// CheckWorkerReplace returns an error if workers may not remove or rename the network. Either would
// let a worker put a network without a policy in its place.
func CheckWorkerReplace(params overlay.Params, n overlay.Network) error {
	if n.Policy != nil && !Protected(params, n) {
		return overlay.Errorf(overlay.Denied,
			"a worker cannot remove or rename network %s, because it has a policy; run the command on a manager",
			n.Name)
	}
	return CheckWorkerChange(params, n)
}

// CheckWorkerPublish returns an error if a worker may not publish a service on one of the ports.
func CheckWorkerPublish(params overlay.Params, ports []overlay.Publish) error {
	allowed := params.Publishable
	if allowed == nil {
		allowed = overlay.DefaultPublishable
	}

	var denied overlay.PortList
	for _, p := range ports {
		span := overlay.PortSpan{First: p.Port, Last: p.Last()}
		if p.Port == 0 {
			span = overlay.PortSpan{First: overlay.FirstDynamicPort, Last: overlay.LastDynamicPort}
		}
		if !allowed.Has(span) {
			denied = append(denied, span)
		}
	}
	if len(denied) == 0 {
		return nil
	}
	return overlay.Errorf(overlay.Denied,
		"workers may publish only ports %s, not %s; run the command on a manager, or allow the port there with `heddle update --publishable-ports %s`",
		allowed, overlay.PortList{}.With(denied...), allowed.With(denied...))
}

// CheckWorkerLabels returns an error if a worker may not set the labels on a network. With
// [overlay.LabelPolicyOwner], it could make a manager's `heddle apply --prune` remove a policy.
func CheckWorkerLabels(labels map[string]string) error {
	if _, set := labels[overlay.LabelPolicyOwner]; !set {
		return nil
	}
	return overlay.Errorf(overlay.Denied,
		"a worker cannot set the label %s; omit it, or run the command on a manager", overlay.LabelPolicyOwner)
}

// IsOwnUsage reports whether a change of a network's labels only records whether the node's own Docker
// engine uses the network. A worker may always do that, because it keeps other hosts from removing
// the network.
func IsOwnUsage(node overlay.NodeID, set map[string]string, drop []string) bool {
	label := overlay.LabelUsedBy + string(node)
	_, isSet := set[label]
	return len(set)+len(drop) == 1 && (isSet || slices.Contains(drop, label))
}

// CheckWorkerMove returns an error if the worker may not take a virtual machine over from another
// node.
func CheckWorkerMove(params overlay.Params, n overlay.Network, worker overlay.Node, vm string) error {
	accepted := strings.FieldsFunc(worker.Labels[LabelAcceptVM+vm], func(r rune) bool { return r == ',' })
	if !Protected(params, n) || slices.Contains(accepted, n.Name) {
		return nil
	}

	label := LabelAcceptVM + vm + "=" + strings.Join(append(accepted, n.Name), ",")
	return overlay.Errorf(overlay.Denied,
		"moving virtual machine %s in network %s to a worker needs a manager's approval; run `heddle node update %s --label-add %s` on a manager",
		vm, n.Name, worker.Name, shell.Quote(label))
}
