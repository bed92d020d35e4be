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
// row, the heir, so the leader has to see to the other settings.
type serviceGroup struct {
	named  overlay.Service   // the row that the request names
	others []overlay.Service // oldest first
	name   func(overlay.NetworkID) string
}

func groupOf(v *state.View, s overlay.Service) serviceGroup {
	g := serviceGroup{named: s, name: func(id overlay.NetworkID) string {
		n, _ := v.Network(id)
		return n.Name
	}}
	for _, o := range v.Services() {
		if o.ID != s.ID && cmp.Or(o.Origin, o.ID) == cmp.Or(s.Origin, s.ID) {
			g.others = append(g.others, *o)
		}
	}
	slices.SortFunc(g.others, func(a, b overlay.Service) int {
		return cmp.Or(cmp.Compare(a.Created, b.Created), cmp.Compare(a.ID, b.ID))
	})
	return g
}

// plan returns the command that makes an update, and warnings about settings that will not be in
// force everywhere. Published ports never leave their allowlist behind.
func (g serviceGroup) plan(u overlay.ServiceUpdate) (c state.UpdateService, warnings []string, err error) {
	c = state.UpdateService{ID: g.named.ID, Update: u}
	updated := g.named
	if updated.ServiceSpec, err = u.Apply(g.named.ServiceSpec); err != nil {
		return c, nil, err
	}
	leaving, staying := splitRows(append(slices.Clone(g.others), updated), u.DropNetworks)
	if len(leaving) == 0 {
		return c, g.scopeWarnings(updated, staying, u), nil
	}

	heir := g.named
	switch {
	case !slices.Contains(u.DropNetworks, heir.Network):
	case len(u.Networks) > 0: // the new rows are copies of the named one
		heir.Network, heir.Publish = u.Networks[len(u.Networks)-1], nil
	case len(staying) > 0:
		heir = staying[len(staying)-1]
	default:
		return c, nil, nil // the state machine refuses to drop the last network
	}
	if c.Update.Policy, err = g.carryPortSettings(u.Policy, leaving, heir); err != nil {
		return c, nil, err
	}

	// The rest of the update would be lost with the named row.
	if heir.ID != g.named.ID && changesSettings(c.Update) {
		if len(u.DropPublish) > 0 {
			return c, nil, overlay.Errorf(overlay.Invalid, "cannot remove published ports from service %s/%s while its settings move to network %s; use --publish-rm in a separate command first",
				g.name(g.named.Network), g.named.Name, g.name(heir.Network))
		}
		c.ID = heir.ID
	}
	if c.ID == heir.ID {
		settings := c.Update
		settings.Publish, settings.DropPublish = nil, nil
		if heir.ServiceSpec, err = settings.Apply(heir.ServiceSpec); err != nil {
			return c, nil, err
		}
	}
	return c, slices.Concat(g.lossWarnings(leaving, heir), g.scopeWarnings(heir, staying, u)), nil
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
// It fails if the heir would need two allowlists.
func (g serviceGroup) carryPortSettings(
	u overlay.PolicyUpdate, leaving []overlay.Service, heir overlay.Service,
) (overlay.PolicyUpdate, error) {
	listGiven, hasPorts := u.AllowFrom != nil, len(heir.Publish) > 0
	for _, s := range leaving {
		if len(s.Publish) == 0 {
			continue
		}
		if s.Policy.HideClient && !heir.Policy.HideClient && !hasPorts && u.HideClient == nil {
			u.HideClient = new(true)
		}

		list, heirsList := s.Policy.AllowFrom, u.Apply(heir.Policy).AllowFrom
		switch {
		case listGiven || len(list) == 0 || containsAll(list, heirsList) && containsAll(heirsList, list):
		case len(heirsList) == 0 && !hasPorts:
			u.AllowFrom = list
		default:
			return u, overlay.Errorf(overlay.InUse, "cannot remove service %s from network %s: its published ports admit only %s, and would move to network %s, which has another allowlist or none; add --allow-from to this command to set one list for all of its ports there",
				s.Name, g.name(s.Network), joinPrefixes(list), g.name(heir.Network))
		}
		hasPorts = true
	}
	return u, nil
}

// lossWarnings returns a warning for each leaving row that has settings which the heir lacks.
func (g serviceGroup) lossWarnings(leaving []overlay.Service, heir overlay.Service) (warnings []string) {
	ports := slices.Clone(heir.Publish)
	for _, s := range leaving {
		lost := missingSettings(s.ServiceSpec, heir.ServiceSpec)
		for _, p := range s.Publish {
			if slices.ContainsFunc(ports, p.Clashes) && !slices.Contains(ports, p) {
				lost = append(lost, fmt.Sprintf("--publish-add %d/%s", p.Port, p.Proto))
			}
		}
		ports = append(ports, s.Publish...)

		if len(lost) > 0 {
			warnings = append(warnings, fmt.Sprintf("these settings of service %s in network %s differ in network %s, and are lost: %s; set them again with `heddle service update %[3]s/%[1]s`",
				s.Name, g.name(s.Network), g.name(heir.Network), strings.Join(lost, ", ")))
		}
		if len(s.Publish) > 0 && len(s.Policy.AllowFrom) == 0 && len(heir.Policy.AllowFrom) > 0 {
			warnings = append(warnings, fmt.Sprintf("the published ports of service %s moved to network %s, where they admit only %s",
				s.Name, g.name(heir.Network), joinPrefixes(heir.Policy.AllowFrom)))
		}
	}
	return warnings
}

// scopeWarnings returns a warning for each other network in which an update is not in force.
func (g serviceGroup) scopeWarnings(updated overlay.Service, staying []overlay.Service, u overlay.ServiceUpdate) (warnings []string) {
	for _, s := range staying {
		if s.ID == updated.ID {
			continue
		}
		if changesSettings(u) && !hasUpdate(s.ServiceSpec, u) {
			warnings = append(warnings, fmt.Sprintf("service %s is also in network %s, where its settings are unchanged; to change them too, repeat the update for %[2]s/%[1]s",
				s.Name, g.name(s.Network)))
		}
		if len(u.Publish) > 0 && len(updated.Policy.AllowFrom) == 0 && len(s.Policy.AllowFrom) > 0 {
			warnings = append(warnings, fmt.Sprintf("the new ports admit every client, because the allowlist of service %s applies only in network %s; add one with `heddle service update %s/%[1]s --allow-from`",
				s.Name, g.name(s.Network), g.name(updated.Network)))
		}
	}
	return warnings
}

// hasUpdate reports whether a row already has the settings that an update asks for.
func hasUpdate(s overlay.ServiceSpec, u overlay.ServiceUpdate) bool {
	u.Publish, u.DropPublish = nil, nil
	u.Ports = slices.DeleteFunc(slices.Clone(u.Ports), func(p overlay.ServicePort) bool { return slices.Contains(s.Ports, p) })
	next, err := u.Apply(s)
	return err == nil && len(missingSettings(s, next))+len(missingSettings(next, s)) == 0
}

// missingSettings returns the flags for the settings that one row has and another lacks.
func missingSettings(s, other overlay.ServiceSpec) (flags []string) {
	p, q := s.Policy, other.Policy
	for _, setting := range []struct {
		flag string
		kept bool
	}{
		{"--port-add", containsAll(other.Ports, s.Ports)},
		{"--selector", hasEntries(other.Selector, s.Selector)},
		{"--health", s.Health.Kind == "" || reflect.DeepEqual(s.Health, other.Health)},
		{"--label", hasEntries(other.Labels, s.Labels)},
		{"--prefer", p.Prefer == "" || p.Prefer == q.Prefer},
		{"--affinity", p.Affinity == "" || p.Affinity == q.Affinity},
		{"--weight", hasEntries(q.Weights, p.Weights)},
		{"--slow-start", p.SlowStart == 0 || p.SlowStart == q.SlowStart},
		{"--hide-client", !p.HideClient || q.HideClient},
		{"--allow-from", len(p.AllowFrom) == 0 || containsAll(p.AllowFrom, q.AllowFrom) && containsAll(q.AllowFrom, p.AllowFrom)},
		{"--proxy-protocol", !p.ProxyProtocol || q.ProxyProtocol},
	} {
		if !setting.kept {
			flags = append(flags, setting.flag)
		}
	}
	return flags
}

func containsAll[T comparable](all, some []T) bool {
	return !slices.ContainsFunc(some, func(v T) bool { return !slices.Contains(all, v) })
}

func hasEntries[V comparable](all, some map[string]V) bool {
	for key, want := range some {
		if got, exists := all[key]; !exists || got != want {
			return false
		}
	}
	return true
}

func joinPrefixes(all []netip.Prefix) string {
	var words []string
	for _, p := range all {
		words = append(words, p.String())
	}
	return overlay.Several(words)
}
