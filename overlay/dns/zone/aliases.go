package zone

import (
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay/naming"
	"github.com/heddle-net/heddle/overlay/observed"
	"github.com/heddle-net/heddle/overlay/services"
)

// find returns what a name means. Among names with a dot, those of services precede those of workloads
// in any network. Within each kind, an exact name precedes the longest wildcard (decision 110).
func (c *Client) find(name string) match {
	exact := c.findExact(name)
	if !strings.Contains(name, ".") || c.isLink(name) {
		return exact
	}

	for _, z := range c.searchOrder {
		if s := z.service(name); s != nil && slices.Contains(s.Aliases, name) {
			return c.aliasMatch(z, name)
		}
	}
	if exact.isService() {
		return exact
	}
	if m := c.findWildcard(c.searchOrder, name, (*Zone).hasService); m.known {
		return m
	}
	if exact.known {
		return exact
	}

	m := c.findWildcard(c.searchOrder, name, (*Zone).hasWorkloadWildcard)
	if m.known {
		return m
	}
	return c.findWildcardInNetwork(name)
}

// findWildcard returns the longest wildcard for name that one of the zones has.
func (c *Client) findWildcard(zones []*Zone, name string, has func(*Zone, string) bool) match {
	for wildcard := range naming.Wildcards(name) {
		for _, z := range zones {
			if has(z, wildcard) {
				return c.aliasMatch(z, wildcard)
			}
		}
	}
	return match{}
}

// findWildcardInNetwork is like findWildcard for NAME.NETWORK. Only services take part, because that
// form is outside the domains that a network allows to its workloads.
func (c *Client) findWildcardInNetwork(name string) (m match) {
	for i, z := range c.zones {
		if short, inNetwork := strings.CutSuffix(name, "."+strings.ToLower(z.Name)); inNetwork && !m.known {
			m = c.findWildcard(c.zones[i:i+1], short, (*Zone).hasService)
		}
	}
	m.isPublic = false
	return m
}

func (c *Client) aliasMatch(z *Zone, alias string) match {
	ips, known := c.addrsInZone(z, alias)
	return match{zone: z, name: alias, ips: ips, known: known, isPublic: true}
}

func (c *Client) isLink(name string) bool {
	return slices.ContainsFunc(c.engine.Networks, func(n observed.EngineNetwork) bool { return n.Links[name] != "" })
}

// isService reports whether the name is a service's, and not a workload's.
func (m match) isService() bool {
	if !m.known || m.zone.hasService(m.name) {
		return m.known
	}
	for range m.zone.recordsNamed(m.name) {
		return false
	}
	return true // tasks.SERVICE
}

// IsPublic reports whether heddle has only the addresses of a name, whose other records are upstream.
func (c *Client) IsPublic(name string) bool { return c.find(name).isPublic }

// IsService reports whether a name resolves to a service.
func (c *Client) IsService(name string) bool { return c.find(name).isService() }

func (z *Zone) hasService(name string) bool { return z.service(name) != nil }

func (z *Zone) hasWorkloadWildcard(wildcard string) bool {
	for range z.recordsNamed(wildcard) {
		return naming.AllowsWildcard(z.Labels, wildcard)
	}
	return false
}

// IsExternalService reports whether the zone has an external service with exactly that name.
func (z *Zone) IsExternalService(name string) bool {
	s := z.service(strings.ToLower(name))
	return s != nil && s.Name == name && s.IsExternal()
}

// ServiceWithAlias returns the service that has a lower-case name because of an alias, or nil.
func (z *Zone) ServiceWithAlias(name string) *services.Service {
	if s := z.service(name); s != nil {
		if slices.Contains(s.Aliases, name) {
			return s
		}
		return nil
	}

	for wildcard := range naming.Wildcards(name) {
		if s := z.service(wildcard); s != nil {
			return s
		}
	}
	return nil
}

// aliasDomainsOf returns the sorted domains of the aliases that have a dot.
func aliasDomainsOf(all []*services.Service) (domains []string) {
	for _, s := range all {
		for _, alias := range s.Aliases {
			if strings.Contains(alias, ".") {
				domains = append(domains, strings.TrimPrefix(alias, "*."))
			}
		}
	}
	slices.Sort(domains)
	return slices.Compact(domains)
}
