package review

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/rollout/stack"
)

// This file finds the names that do not resolve across hosts.

func (r *review) networksOf(s *Service, wantsBridges bool) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.Networks)), func(key string) bool { return r.Bridges[key] != wantsBridges })
}

func (r *review) membersOf(network string) []*Service {
	return slices.DeleteFunc(slices.Clone(r.services), func(s *Service) bool {
		_, isMember := s.Networks[network]
		return !isMember
	})
}

// crossing returns a network that joins two services across hosts, or "".
func (r *review) crossing(a, b *Service) string {
	if both := common(r.networksOf(a, false), r.networksOf(b, false)); len(both) > 0 {
		return both[0]
	}
	return ""
}

// checkOverlays spares the user Docker's advice, which is to create a swarm.
func (r *review) checkOverlays() {
	for _, key := range slices.Sorted(maps.Keys(r.Project.Networks)) {
		var outsiders []string
		n := r.Project.Networks[key]
		canUseIt := func(h string) bool { return !r.Hosts[h].LacksSwarm || r.Hosts[h].Networks[n.Name] != "" } // Compose adopts that one
		for _, s := range r.membersOf(key) {
			if s.IsSelected && n.Driver == "overlay" {
				outsiders = append(outsiders, slices.DeleteFunc(without(s.Hosts, outsiders), canUseIt)...)
			}
		}
		if len(outsiders) > 0 {
			r.proposeSwitch(Refusal, "network "+key, "cannot use the driver overlay on %s, outside a swarm", overlay.Several(outsiders))
		}
	}
}

// gap is a service that cannot resolve another on some of its hosts.
type gap struct {
	client, server *Service
	hosts          []string
	severity       Severity
}

func (r *review) checkBridges() {
	for _, key := range slices.Sorted(maps.Keys(r.Bridges)) {
		gaps := r.gapsIn(key)
		if len(gaps) == 0 {
			continue
		}

		// The example is the worst gap, and if possible one that the file is known to cross.
		rank := func(g gap) int {
			if r.uses(g.client, g.server) {
				return 2*int(g.severity) + 1
			}
			return 2 * int(g.severity)
		}
		g := slices.MaxFunc(gaps, func(a, b gap) int { return rank(a) - rank(b) })
		text := fmt.Sprintf("each host has a separate network of this name, so %s on %s cannot resolve %s", g.client.Name, overlay.Several(g.hosts), g.server.Name)
		if stack.IsDerived(r.Project.Networks[key]) {
			r.proposeSwitch(g.severity, "network "+key, "%s", text)
		} else {
			r.report(g.severity, "network "+key, "%s; add one of the project's own networks to both", text)
		}
	}
}

func (r *review) gapsIn(network string) (gaps []gap) {
	if !r.Bridges[network] {
		return nil
	}
	members := slices.DeleteFunc(r.membersOf(network), func(s *Service) bool { return s.Replicas() == 0 })

	// A file that adds a heddle network to some of them has chosen what crosses hosts.
	isChosen := slices.ContainsFunc(members, func(a *Service) bool {
		return slices.ContainsFunc(members, func(b *Service) bool { return a != b && r.crossing(a, b) != "" })
	})
	for _, client := range members {
		for _, server := range members {
			if server.Wanted.IsJob || !client.IsSelected && !server.IsSelected || r.crossing(client, server) != "" {
				continue
			}
			isNew := isNewlyApart(client, server) || client.LosesHeddle || server.LosesHeddle
			if hosts := without(client.Hosts, server.Hosts); len(hosts) > 0 {
				gaps = append(gaps, gap{client, server, hosts, r.riskIf(isNew && (!isChosen || r.uses(client, server)))})
			} else if hosts := without(r.proposed[client], r.proposed[server]); len(hosts) > 0 {
				gaps = append(gaps, gap{client, server, hosts, Note})
			}
		}
	}
	return gaps
}

// uses reports whether the file shows that one service connects to another.
func (r *review) uses(client, server *Service) bool {
	_, isDependency := client.DependsOn[server.Name]
	return isDependency || r.mentions(client, slices.Concat(slices.Collect(maps.Values(server.NetworkNames()))...)...)
}

// checkNames finds the names that only Swarm, or only the client's own host, gives a service.
func (r *review) checkNames() {
	for _, client := range r.selected() {
		for _, link := range entries(r.setting(client, "links")) {
			name, alias, _ := strings.Cut(link, ":")
			server := r.Services[name]
			if server == nil || alias == "" || alias == name {
				continue
			}
			hosts := without(r.proposed[client], r.proposed[server])
			const loss = "links work only within a host, so on %s, it cannot resolve %s"
			switch severity := r.riskIf(isNewlyApart(client, server)); {
			case len(hosts) == 0 || !r.lacksAlias(client, server, alias):
			case r.Stack == nil:
				r.proposeSwitch(severity, client.Name, loss, overlay.Several(hosts), alias)
			default: // it is another service's name too, or their network is external
				r.report(severity, client.Name, loss+"; use the name %s", overlay.Several(hosts), alias, name)
			}
		}

		for _, server := range r.services {
			for _, alias := range []string{"tasks." + server.Name, r.Project.Name + "_" + server.Name} {
				mayBeOther := !r.isForSwarm && !strings.HasPrefix(alias, "tasks.") // such as the name of a database
				if r.Stack == nil && !mayBeOther && r.mentions(client, alias) && r.lacksAlias(client, server, alias) {
					r.proposeSwitch(Note, client.Name, "only Swarm gives %s the name %s", server.Name, alias)
				}
			}
		}

		if links := entries(r.setting(client, "external_links")); len(links) > 0 && len(r.hosts) > 1 {
			r.report(Note, client.Name, "external_links work only within a host; give %s an alias in a heddle network that both are in", overlay.Several(links))
		}
	}
}

// lacksAlias reports whether two services have networks in common, and the server has the name in none that spans hosts.
func (r *review) lacksAlias(client, server *Service, alias string) bool {
	shared := common(r.networksOf(client, false), r.networksOf(server, false))
	if len(shared) == 0 {
		shared = common(r.networksOf(client, true), r.networksOf(server, true))
	}
	return len(shared) > 0 && !slices.ContainsFunc(shared, func(key string) bool { return slices.Contains(server.Networks[key].Aliases, alias) })
}
