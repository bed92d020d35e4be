package cluster

import (
	"cmp"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
)

// serviceGroup is a service that may be in several networks. It has a row with its own settings in
// each. When it leaves a network, the state machine passes only the published ports on to another
// row, the target, so the leader has to handle the other settings.
type serviceGroup struct {
	named       overlay.Service   // the row that the request names
	others      []overlay.Service // oldest first
	networkName func(overlay.NetworkID) string
}

// isSameService reports whether two rows belong to one service.
func isSameService(a, b *overlay.Service) bool {
	return cmp.Or(a.Origin, a.ID) == cmp.Or(b.Origin, b.ID)
}

func groupOf(v *state.View, named overlay.Service) serviceGroup {
	var others []overlay.Service
	for _, s := range v.Services() {
		if s.ID != named.ID && isSameService(s, &named) {
			others = append(others, *s)
		}
	}
	slices.SortFunc(others, func(a, b overlay.Service) int {
		return cmp.Or(cmp.Compare(a.Created, b.Created), cmp.Compare(a.ID, b.ID))
	})

	networkName := func(id overlay.NetworkID) string {
		n, _ := v.Network(id)
		return n.Name
	}
	return serviceGroup{named: named, others: others, networkName: networkName}
}

// plan returns the command that makes an update, and warnings about settings that will not be in
// force everywhere. Published ports never leave their allowlist behind.
func (g serviceGroup) plan(u overlay.ServiceUpdate) (cmd state.UpdateService, warnings []string, err error) {
	cmd = state.UpdateService{ID: g.named.ID, Update: u}
	updated := g.named
	if updated.ServiceSpec, err = u.Apply(g.named.ServiceSpec); err != nil {
		return cmd, nil, err
	}
	leaving, staying := splitRows(append(slices.Clone(g.others), updated), u.DropNetworks)
	if len(leaving) == 0 {
		return cmd, g.scopeWarnings(updated, staying, u), nil
	}

	target, ok := g.targetRow(u, staying)
	if !ok {
		return cmd, nil, nil // the state machine refuses to drop the last network
	}
	if cmd.Update.Policy, err = g.carryPortSettings(u.Policy, leaving, target); err != nil {
		return cmd, nil, err
	}

	// The rest of the update would be lost with the named row, so it goes to the target instead.
	if target.ID != g.named.ID && changesSettings(cmd.Update) {
		if len(u.DropPublish) > 0 {
			return cmd, nil, overlay.Errorf(overlay.Invalid,
				"cannot remove published ports from service %s/%s while its settings move to network %s; use --publish-rm in a separate command first",
				g.networkName(g.named.Network), g.named.Name, g.networkName(target.Network))
		}
		cmd.ID = target.ID
	}

	// The warnings compare with the settings that the target has after the update.
	if cmd.ID == target.ID {
		settings := cmd.Update
		settings.Publish, settings.DropPublish = nil, nil
		if target.ServiceSpec, err = settings.Apply(target.ServiceSpec); err != nil {
			return cmd, nil, err
		}
	}
	return cmd, slices.Concat(g.lossWarnings(leaving, target), g.scopeWarnings(target, staying, u)), nil
}

// targetRow returns the row that receives the published ports of the dropped networks. It reports
// false if no row remains.
func (g serviceGroup) targetRow(u overlay.ServiceUpdate, staying []overlay.Service) (overlay.Service, bool) {
	if !slices.Contains(u.DropNetworks, g.named.Network) {
		return g.named, true
	}
	if len(u.Networks) > 0 { // the new rows are copies of the named one
		added := g.named
		added.Network = u.Networks[len(u.Networks)-1]
		added.Publish = nil
		return added, true
	}
	if len(staying) > 0 {
		return staying[len(staying)-1], true
	}
	return overlay.Service{}, false
}

func splitRows(all []overlay.Service, dropped []overlay.NetworkID) (leaving, staying []overlay.Service) {
	for _, s := range all {
		if slices.Contains(dropped, s.Network) {
			leaving = append(leaving, s)
		} else {
			staying = append(staying, s)
		}
	}
	return leaving, staying
}

// changesSettings reports whether an update changes more than the networks and published ports.
func changesSettings(u overlay.ServiceUpdate) bool {
	u.Networks, u.DropNetworks, u.Publish, u.DropPublish = nil, nil, nil, nil
	return !reflect.DeepEqual(u, overlay.ServiceUpdate{})
}

// carryPortSettings adds to an update the settings that belong to the ports of the leaving rows.
// It fails if the target would need two allowlists.
func (g serviceGroup) carryPortSettings(
	u overlay.PolicyUpdate, leaving []overlay.Service, target overlay.Service,
) (overlay.PolicyUpdate, error) {
	setsAllowlist := u.AllowFrom != nil
	targetHasPorts := len(target.Publish) > 0
	for _, s := range leaving {
		if len(s.Publish) == 0 {
			continue
		}

		losesHideClient := s.Policy.HideClient && !target.Policy.HideClient
		if losesHideClient && !targetHasPorts && u.HideClient == nil {
			u.HideClient = new(true)
		}

		allowlist := s.Policy.AllowFrom
		targetList := u.Apply(target.Policy).AllowFrom
		losesAllowlist := !setsAllowlist && len(allowlist) > 0 && !sameSet(allowlist, targetList)
		if losesAllowlist {
			if len(targetList) > 0 || targetHasPorts {
				return u, overlay.Errorf(overlay.InUse,
					"cannot remove service %s from network %s: its published ports admit only %s, and would move to network %s, which has another allowlist or none; add --allow-from to this command to set one list for all of its ports there",
					s.Name, g.networkName(s.Network), joinPrefixes(allowlist), g.networkName(target.Network))
			}
			u.AllowFrom = allowlist
		}
		targetHasPorts = true
	}
	return u, nil
}

// lossWarnings returns a warning for each leaving row that has settings which the target lacks.
func (g serviceGroup) lossWarnings(leaving []overlay.Service, target overlay.Service) (warnings []string) {
	ports := slices.Clone(target.Publish)
	for _, s := range leaving {
		lost := missingSettings(s.ServiceSpec, target.ServiceSpec)
		for _, p := range s.Publish {
			if slices.ContainsFunc(ports, p.Clashes) && !slices.Contains(ports, p) {
				lost = append(lost, fmt.Sprintf("--publish-add %d/%s", p.Port, p.Proto))
			}
		}
		ports = append(ports, s.Publish...)

		if len(lost) > 0 {
			warnings = append(warnings, fmt.Sprintf(
				"these settings of service %s in network %s differ in network %s, and are lost: %s; set them again with `heddle service update %[3]s/%[1]s`",
				s.Name, g.networkName(s.Network), g.networkName(target.Network), strings.Join(lost, ", ")))
		}
		if len(s.Publish) > 0 && len(s.Policy.AllowFrom) == 0 && len(target.Policy.AllowFrom) > 0 {
			warnings = append(warnings, fmt.Sprintf(
				"the published ports of service %s moved to network %s, where they admit only %s",
				s.Name, g.networkName(target.Network), joinPrefixes(target.Policy.AllowFrom)))
		}
	}
	return warnings
}

// scopeWarnings returns a warning for each other network in which an update is not in force.
func (g serviceGroup) scopeWarnings(
	updated overlay.Service, staying []overlay.Service, u overlay.ServiceUpdate,
) (warnings []string) {
	for _, s := range staying {
		if s.ID == updated.ID {
			continue
		}

		if changesSettings(u) && !hasUpdate(s.ServiceSpec, u) {
			warnings = append(warnings, fmt.Sprintf(
				"service %s is also in network %s, where its settings are unchanged; to change them too, repeat the update for %[2]s/%[1]s",
				s.Name, g.networkName(s.Network)))
		}
		if u.IngressNodes != nil && s.Ingress() && !slices.Equal(s.IngressNodes, updated.IngressNodes) {
			warnings = append(warnings, fmt.Sprintf(
				"the ingress ports of service %s in network %s keep their nodes; to change them too, repeat --ingress-node for %[2]s/%[1]s",
				s.Name, g.networkName(s.Network)))
		}
		if len(u.Publish) > 0 && len(updated.Policy.AllowFrom) == 0 && len(s.Policy.AllowFrom) > 0 {
			warnings = append(warnings, fmt.Sprintf(
				"the new ports admit every client, because the allowlist of service %s applies only in network %s; add one with `heddle service update %s/%[1]s --allow-from`",
				s.Name, g.networkName(s.Network), g.networkName(updated.Network)))
		}
	}
	return warnings
}

// hasUpdate reports whether a row already has the settings that an update asks for.
func hasUpdate(s overlay.ServiceSpec, u overlay.ServiceUpdate) bool {
	u.Publish, u.DropPublish = nil, nil
	u.Ports = slices.DeleteFunc(slices.Clone(u.Ports), func(p overlay.ServicePort) bool {
		return slices.Contains(s.Ports, p)
	})

	next, err := u.Apply(s)
	return err == nil && len(missingSettings(s, next)) == 0 && len(missingSettings(next, s)) == 0
}

// missingSettings returns the flags for the settings that one row has and another lacks.
func missingSettings(s, other overlay.ServiceSpec) (flags []string) {
	policy, otherPolicy := s.Policy, other.Policy
	settings := []struct {
		flag string
		kept bool
	}{
		{"--port-add", containsAll(other.Ports, s.Ports)},
		{"--alias-add", containsAll(other.Aliases, s.Aliases)},
		{"--external", sameSet(s.External, other.External)},
		{"--selector", hasEntries(other.Selector, s.Selector)},
		{"--health", s.Health.Kind == "" || reflect.DeepEqual(s.Health, other.Health)},
		{"--label", hasEntries(other.Labels, s.Labels)},
		{"--prefer", policy.Prefer == "" || policy.Prefer == otherPolicy.Prefer},
		{"--affinity", policy.Affinity == "" || policy.Affinity == otherPolicy.Affinity},
		{"--weight", hasEntries(otherPolicy.Weights, policy.Weights)},
		{"--slow-start", policy.SlowStart == 0 || policy.SlowStart == otherPolicy.SlowStart},
		{"--close-after", policy.CloseAfter == 0 || policy.CloseAfter == otherPolicy.CloseAfter},
		{"--hide-client", !policy.HideClient || otherPolicy.HideClient},
		{"--allow-from", len(policy.AllowFrom) == 0 || sameSet(policy.AllowFrom, otherPolicy.AllowFrom)},
		{"--proxy-protocol", !policy.ProxyProtocol || otherPolicy.ProxyProtocol},
	}

	for _, setting := range settings {
		if !setting.kept {
			flags = append(flags, setting.flag)
		}
	}
	return flags
}

func containsAll[T comparable](all, some []T) bool {
	return !slices.ContainsFunc(some, func(v T) bool { return !slices.Contains(all, v) })
}

func sameSet[T comparable](a, b []T) bool { return containsAll(a, b) && containsAll(b, a) }

func hasEntries[V comparable](all, some map[string]V) bool {
	for key, want := range some {
		if got, exists := all[key]; !exists || got != want {
			return false
		}
	}
	return true
}

func joinPrefixes(prefixes []netip.Prefix) string {
	var words []string
	for _, p := range prefixes {
		words = append(words, p.String())
	}
	return overlay.Several(words)
}
