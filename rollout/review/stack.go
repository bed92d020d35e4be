package review

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/rollout/compose"
	"github.com/heddle-net/heddle/rollout/stack"
)

// This file reviews a project that has `stack: true`, or is advised to set it.

// PortUser is something that has a port of a host.
type PortUser struct {
	overlay.Publish
	Name string
}

// proposeSwitch reports a finding that `stack: true` resolves.
func (r *review) proposeSwitch(severity Severity, subject, format string, args ...any) {
	r.report(severity, subject, format+"; set `stack: true` in the project's x-heddle", args...)
	if r.Stack != nil || r.needsSwitch || slices.Contains(r.hosts, "") { // the local host has no name to list
		return
	}

	r.needsSwitch = true
	if r.Project.Hosts == nil {
		r.edit(compose.Fix{Path: []string{"x-heddle", "hosts"}, Value: slices.Sorted(slices.Values(r.hosts))})
	}
	r.edit(compose.Fix{Path: []string{"x-heddle", "stack"}, Value: true})
}

// checkTakenNames keeps Compose from using a bridge in place of a derived network.
func (r *review) checkTakenNames() {
	for _, key := range slices.Sorted(maps.Keys(r.Project.Networks)) {
		n := r.Project.Networks[key]
		if r.needsSwitch && stack.IsDerived(n) && len(r.hostsWithOther(n.Name)) > 0 {
			r.rename(key)
		}
		if r.Stack == nil || r.Stack.Networks[key].Name == "" {
			continue
		}

		derived, actual := r.Stack.Networks[key], r.clusterNetwork(n.Name)
		switch hosts := r.hostsWithOther(n.Name); {
		case len(hosts) > 0:
			r.report(Refusal, "network "+key, "cannot create %s, because Docker on %s has another network of that name; give it a new name, or remove that one",
				n.Name, overlay.Several(hosts))
			r.rename(key)
		case actual == nil:
		case derived.Mismatch(actual.NetworkSpec) != "":
			r.report(Refusal, "network "+key, "cannot change the setting %s of %s in place; undo that change, or give the network a new name",
				derived.Mismatch(actual.NetworkSpec), n.Name)
			r.rename(key)
		case derived.Encrypted && !actual.Encrypted:
			r.report(Note, "network "+key, "%s exists, and stays unencrypted; give it a new name, or set `driver_opts: {encrypted: \"false\"}`", n.Name)
		}
		if len(derived.Ignored) > 0 {
			r.report(Note, "network "+key, "%s has no effect in a heddle network; remove it", overlay.Several(derived.Ignored))
		}
	}
}

func (r *review) clusterNetwork(name string) *overlay.Network {
	if i := slices.IndexFunc(r.Networks, func(n overlay.Network) bool { return n.Name == name }); i >= 0 {
		return &r.Networks[i]
	}
	return nil
}

// hostsWithOther returns the hosts whose Docker has a network of a name that is not the cluster's.
func (r *review) hostsWithOther(name string) []string {
	return slices.DeleteFunc(slices.Clone(r.hosts), func(host string) bool {
		driver := r.Hosts[host].Networks[name]
		return driver == "" || driver == "heddle" && (r.Stack == nil || r.clusterNetwork(name) != nil)
	})
}

func (r *review) rename(key string) {
	for n := 2; ; n++ {
		name := fmt.Sprintf("%s_%d", r.Project.Networks[key].Name, n)
		if r.clusterNetwork(name) == nil && len(r.hostsWithOther(name)) == 0 {
			r.edit(compose.Fix{Path: []string{"networks", key, "name"}, Value: compose.Literal(name)})
			return
		}
	}
}

// checkMoves announces the gaps while running containers move to the derived networks.
func (r *review) checkMoves() {
	moves := map[string]string{} // a network that containers leave, by the key of one that they join
	for _, s := range r.selected() {
		wanted := slices.Collect(maps.Keys(s.NetworkNames()))
		for _, c := range s.Containers {
			left := without(c.Networks, wanted)
			for key := range s.Networks {
				name := r.Stack.Networks[key].Name
				if name != "" && len(left) > 0 && !slices.Contains(c.Networks, name) {
					moves[key] = left[0]
				}
			}
		}
	}

	for _, key := range slices.Sorted(maps.Keys(moves)) {
		name := r.Stack.Networks[key].Name
		if len(r.membersOf(key)) > 1 {
			effect := "which breaks their connections to each other"
			if len(r.Stack.Networks[key].Subnets) > 0 { // the old ones may be unable to join both
				effect = "and with the same subnet or fixed addresses, old and new ones cannot reach each other, even after a failed rollout"
			}
			r.report(Risk, "network "+key, "its containers move from %s to %s, %s; deploy at a quiet time", moves[key], name, effect)
		}
		if r.losesPolicy(moves[key], name) {
			r.report(Risk, "network "+key, "%s has a policy, but %s has none; first create it with that policy, in a file for `heddle apply`", moves[key], name)
		}
	}
}

func (r *review) losesPolicy(from, to string) bool {
	old, next := r.clusterNetwork(from), r.clusterNetwork(to)
	return old != nil && old.Policy != nil && (next == nil || next.Policy == nil)
}

func (r *review) checkDerivedPorts(s *Service) {
	derived := r.Stack.Services[s.Name]
	if derived.KeepsPorts {
		r.report(Note, s.Name, "its hosts cannot cover for each other on its ports, because its default route is in %s, which is internal or no heddle overlay network; give another network a higher gw_priority",
			derived.PortNetwork)
	}
	if len(s.PortChanges.ChangedTargets) > 0 {
		r.report(Note, s.Name, "port %s gets another target, so connections to it fail on each host until its container listens there", overlay.Several(s.PortChanges.ChangedTargets))
	}
	if former := s.PortChanges.FormerNetwork; r.losesPolicy(former, derived.PortNetwork) {
		r.report(Risk, s.Name, "its ports follow its default route from %s to %s, which has no policy, and close for a moment; give the first a higher gw_priority, or the second a policy",
			former, derived.PortNetwork)
	}
	if s.PortChanges.HasOwnNodes {
		r.report(Note, s.Name, "its ports stay on the ingress nodes that were set manually; `heddle service inspect %s` lists them", r.Stack.ServiceName(s.Name))
	}

	var holders, withIPv6 []string
	for _, name := range s.Hosts {
		if len(s.HeldPorts[name]) > 0 {
			holders = append(holders, name)
		}
		if r.Hosts[name].HasIPv6 {
			withIPv6 = append(withIPv6, name)
		}
		r.checkPortUsers(s, name)
	}
	if len(holders) > 0 {
		r.report(Risk, s.Name, "its ports move from its containers to heddle, so they close for up to 11 s on %s; deploy at a quiet time", overlay.Several(holders))
	}

	wantsIPv6 := slices.ContainsFunc(derived.Ports, func(p overlay.Publish) bool { return p.Addr.Is6() || !p.Addr.IsValid() && len(withIPv6) > 0 })
	if wantsIPv6 && !derived.HasIPv6 {
		r.report(Note, s.Name, "IPv6 clients cannot reach its ports, unlike on a bridge; add `edge: {enable_ipv6: true}` to the networks, and merge `networks: {%s: {}, edge: {}}` into the service",
			r.keyOf(derived.PortNetwork))
	}
}

// keyOf returns the file's key for a network.
func (r *review) keyOf(network string) string {
	for key, n := range r.Project.Networks {
		if n.Name == network {
			return key
		}
	}
	return network
}

// checkPortUsers refuses what Docker would: a port that something else has.
func (r *review) checkPortUsers(s *Service, host string) {
	for _, user := range r.Hosts[host].PortUsers {
		i := slices.IndexFunc(s.NewPorts[host], user.Clashes)
		isInManifest := i >= 0 && user.Mode == overlay.PublishIngress && s.NewPorts[host][i].Mode == user.Mode // which refuses it
		if i >= 0 && !isInManifest && !slices.ContainsFunc(s.HeldPorts[host], user.Clashes) {
			r.report(Refusal, host+": "+s.Name, "cannot publish port %d/%s, which %s has; stop that, or choose another port", s.NewPorts[host][i].Port, user.Proto, user.Name)
			return
		}
	}
}

func (r *review) checkDerived() {
	r.checkMoves()
	for _, s := range r.selected() {
		r.checkDerivedPorts(s)
		if r.Stack.Services[s.Name].LosesAttempts {
			r.report(Note, s.Name, "only Swarm limits the restarts of the condition any, so max_attempts has no effect; remove it")
		}
		for _, key := range slices.Sorted(maps.Keys(s.Deploy.Labels)) {
			if s.Labels[stack.ContainerLabel(key)] != s.Deploy.Labels[key] {
				r.report(Note, s.Name, "its label %s overrides that in deploy.labels; remove one of them", key)
			}
		}
	}
}

// describeFailures says which services stop with each host, once those with data have theirs.
func (r *review) describeFailures() {
	stopping, hasProxy := map[string][]string{}, map[string]bool{}
	for _, s := range r.services {
		hosts := s.Hosts
		if slices.Contains(r.pinned, s) {
			hosts = r.proposed[s]
		}
		if len(hosts) == 1 && s.Replicas() > 0 && !s.Wanted.IsJob {
			stopping[hosts[0]] = append(stopping[hosts[0]], s.Name)
			hasProxy[hosts[0]] = hasProxy[hosts[0]] || slices.ContainsFunc(s.WrittenPorts, func(p compose.Port) bool { return p.Published == "443" })
		}
	}

	needed := slices.Sorted(maps.Keys(stopping))
	for _, host := range needed {
		advice := ""
		if hasProxy[host] && len(r.hosts) > 1 {
			advice = "; for a proxy on several hosts, see docs/guide/ingress.md"
		}
		r.report(Fact, "plan", "if %s fails, these stop: %s%s", host, strings.Join(stopping[host], ", "), advice)
	}
	if spare := without(slices.Sorted(slices.Values(r.hosts)), needed); len(spare) == 1 {
		r.report(Fact, "plan", "if %s fails, no service stops", spare[0])
	} else if len(spare) > 1 {
		r.report(Fact, "plan", "if one of %s fails, no service stops", overlay.Several(spare))
	}
}

// Attachment is a container's address in a network.
type Attachment struct {
	Network  string
	Addr     netip.Addr
	IsHeddle bool
}

// CheckListeners describes a port that a container has opened in one of its networks, but not in a heddle network.
func CheckListeners(networks []Attachment, listeners []netip.AddrPort) string {
	for _, at := range listeners {
		bound := slices.IndexFunc(networks, func(a Attachment) bool { return a.Addr == at.Addr() })
		for _, other := range networks {
			covers := func(l netip.AddrPort) bool {
				return l.Port() == at.Port() && (l.Addr().IsUnspecified() || l.Addr() == other.Addr)
			}
			if bound >= 0 && other.IsHeddle && other.Addr.IsValid() && !slices.ContainsFunc(listeners, covers) {
				return fmt.Sprintf("it listens on port %d only in network %s, so it refuses its clients in %s; make it listen on 0.0.0.0, or give it only one network",
					at.Port(), networks[bound].Network, other.Network)
			}
		}
	}
	return ""
}
