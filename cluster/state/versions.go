package state

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// versionsOf returns a digest for each part of sorted definitions. Digests need no stored counter, and
// stay meaningful after a recovery. Every manager computes them to apply a [Transaction], so they are part
// of the "command" format.
func versionsOf(d overlay.Definitions) map[string]string {
	parts := map[string][]any{}
	add := func(key string, value any) { parts[key] = append(parts[key], value) }

	add(overlay.VersionOfCluster, overlay.Definitions{Params: d.Params, Floating: d.Floating, EgressIPs: d.EgressIPs})
	for _, n := range d.Nodes {
		// Autoscaling must not fail a transaction that has nothing to do with the node.
		comesAndGoes := n.IsEphemeral() && !slices.ContainsFunc(sortedKeys(n.Labels), overlay.IsOwnerLabel)
		if len(n.Labels) > 0 && !comesAndGoes {
			add(overlay.VersionOfCluster, overlay.NodeDefinition{ID: n.ID, Labels: n.Labels})
		}
	}

	services := map[overlay.NetworkID][]overlay.Service{}
	for _, s := range d.Services {
		services[s.Network] = append(services[s.Network], s)
		if len(s.IngressNodes) > 0 {
			add(overlay.VersionOfIngressNodes, s.ID)
		}
	}
	for _, n := range d.Networks {
		// Docker engines record their use of a network as containers come and go.
		n.Labels = maps.Clone(n.Labels)
		maps.DeleteFunc(n.Labels, func(key, _ string) bool { return strings.HasPrefix(key, overlay.LabelUsedBy) })
		add(overlay.VersionOfNetwork+n.Name, []any{n.ID, n.NetworkSpec, n.PolicyVersion, services[n.ID]})

		for owner := range ownersIn(n, services[n.ID]) {
			add(overlay.VersionOfOwner+owner, n.Name)
		}
	}

	versions := make(map[string]string, len(parts))
	for key, part := range parts {
		hash := sha256.New()
		_ = json.NewEncoder(hash).Encode(part) // sorts map keys; encoding a row cannot fail
		versions[key] = hex.EncodeToString(hash.Sum(nil)[:digestSize])
	}
	return versions
}

// ownersIn returns the owners that are recorded for a network, its policy and its services.
func ownersIn(n overlay.Network, services []overlay.Service) map[string]bool {
	policyOwner, _, _ := strings.Cut(n.Labels[overlay.LabelPolicyOwner], " ")
	owners := map[string]bool{n.Labels[overlay.LabelOwner]: true, policyOwner: true}
	for _, s := range services {
		owners[s.Labels[overlay.LabelOwner]] = true
	}
	delete(owners, "")
	return owners
}
