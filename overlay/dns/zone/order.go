package zone

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay/observed"
)

// setEngine makes the client search its networks in the engine's order.
func (c *Client) setEngine(engine observed.Engine) {
	c.engine, c.searchOrder = engine, c.zones
	if len(c.zones) == 1 || len(engine.Networks) == 0 {
		return
	}

	c.searchOrder = slices.SortedStableFunc(slices.Values(c.zones), func(a, b *Zone) int {
		_, i := engine.Find(c.addrsIn(a)...)
		_, j := engine.Find(c.addrsIn(b)...)
		return i - j
	})
}

// Engine returns what the client's container engine has reported.
func (c *Client) Engine() observed.Engine { return c.engine }

// addrsIn returns the client's own addresses in z.
func (c *Client) addrsIn(z *Zone) []netip.Addr {
	for i := range c.Endpoints {
		if c.Endpoints[i].Network == z.ID {
			return c.Endpoints[i].IPs
		}
	}
	return nil
}

// zoneWith returns the network in which the client has an address, or nil.
func (c *Client) zoneWith(own netip.Addr) *Zone {
	for _, z := range c.zones {
		if slices.Contains(c.addrsIn(z), own) {
			return z
		}
	}
	return nil
}

// searchLinks is like search for the aliases of --link, which precede the names of every network.
func (c *Client) searchLinks(alias string, try func(z *Zone, name string) (found bool)) (found bool) {
	for _, n := range c.engine.Networks {
		target, isLink := n.Links[alias]
		if !isLink {
			continue
		}
		if z := c.zoneWith(n.Addrs[0]); z != nil && try(z, target) {
			return true
		}
	}
	return false
}

// isReported reports whether the engine's report has every network that it has connected through heddle.
func (c *Client) isReported() bool {
	for i := range c.Endpoints {
		e := &c.Endpoints[i]
		if n, _ := c.engine.Find(e.IPs...); e.EngineOwned && n.Name == "" {
			return false
		}
	}
	return true
}

// AwaitsOrder reports whether name is in several networks, whose order Docker has not reported.
func (c *Client) AwaitsOrder(name string) bool {
	return len(c.zones) > 1 && !c.isReported() && len(c.zonesWithName(name)) > 1
}

// zonesWithName returns the networks in which name has an address, in search order.
func (c *Client) zonesWithName(name string) (zones []*Zone) {
	for _, z := range c.searchOrder {
		if ips, _ := c.addrsInZone(z, name); len(ips) > 0 {
			zones = append(zones, z)
		}
	}
	return zones
}

// withOrder returns the container with an order that includes its networks at the given addresses.
// Docker's API describes a container only after its start, but the resolver already names its networks,
// and answers the container's own name from the first.
func (c Container) withOrder(own ...netip.Addr) Container {
	isMissing := func(ip netip.Addr) bool {
		n, _ := c.engine.Find(ip)
		return n.Name == ""
	}
	if c.Podman || c.isReported() && !slices.ContainsFunc(own, isMissing) {
		return c
	}

	var networks []observed.EngineNetwork
	for _, prefixes := range c.Interfaces {
		if n := c.askNetwork(prefixes); n.Name != "" {
			networks = append(networks, n)
		}
	}
	ordered := *c.Client
	ordered.setEngine(observed.NewEngine(networks))
	c.Client = &ordered
	return c
}

// askNetwork returns what Docker's resolver reveals about the network of an interface.
func (c Container) askNetwork(prefixes []netip.Prefix) (n observed.EngineNetwork) {
	families := map[int]bool{}
	for _, p := range prefixes {
		n.Addrs = append(n.Addrs, p.Addr())
		families[p.Addr().BitLen()] = true
	}
	if z := c.zoneWith(n.Addrs[0]); z == nil || !z.Internal {
		n.Gateways = len(families)
	}

	// Both parts of CONTAINER.NETWORK may contain dots.
	labels := strings.Split(c.Resolver.Name(n.Addrs[0]), ".")
	for i := 1; i < len(labels) && n.Name == ""; i++ {
		for _, ip := range c.Resolver.Addrs(strings.Join(labels[:i], ".")) {
			if c.ownAddrNear(ip) == ip {
				n.Name = strings.Join(labels[i:], ".")
			}
			if slices.Contains(n.Addrs, ip) {
				n.Priority = 1
			}
		}
	}
	return n
}
