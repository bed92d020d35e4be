package cluster

import (
	"context"

	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/naming"
)

// checkNames returns an error if an alias covers a public suffix, or if a node would not resolve the
// aliases or the external addresses.
func (ss *services) checkNames(ctx context.Context, added overlay.ServiceSpec) error {
	if !added.NeedsNamesLevel() {
		return nil
	}
	for _, alias := range added.Aliases {
		if _, err := naming.ParseAlias("", alias); err != nil {
			return err
		}
	}
	return ss.requireOnAllNodes(ctx, overlay.ServiceNamesLevel, overlay.SettingServiceNames)
}

// checkWildcardDomains is like checkNames for the network label that allows the wildcards of workloads.
func (ns *networks) checkWildcardDomains(ctx context.Context, labels map[string]string) error {
	domains := naming.WildcardDomains(labels)
	if len(domains) == 0 {
		return nil
	}
	for _, domain := range domains {
		if _, err := naming.ParseAlias("", "*."+domain); err != nil {
			return overlay.Errorf(overlay.Invalid, "the label %s allows an %w", naming.LabelWildcardDomains, err)
		}
	}
	return ns.requireOnAllNodes(ctx, overlay.ServiceNamesLevel, "allowing wildcard aliases")
}

// usesServiceNames reports whether a service in the network has an alias or is external.
func usesServiceNames(v *state.View, id overlay.NetworkID) bool {
	for _, s := range v.Services() {
		if s.Network == id && s.NeedsNamesLevel() {
			return true
		}
	}
	return false
}
