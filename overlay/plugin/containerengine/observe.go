package containerengine

import (
	"context"
	"net/netip"
	"path"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/observed"
)

// reportNetworks passes on the order of the networks of Docker's containers.
func (f *Follower) reportNetworks(ctx context.Context, containers []Container, infos endpointInfos, local []overlay.Endpoint) error {
	byID := map[string]Container{}
	for _, c := range containers {
		byID[c.ID] = c
	}

	reported := map[overlay.EndpointID]observed.Engine{}
	for _, e := range local {
		c, info := byID[f.containerOf(e, infos)], infos.of(e)
		if c.Running && info.inspected { // DNS takes a report to mean that the aliases are known
			engine := engineOf(c, info.links)
			engine.Renames = f.renames.Load()
			reported[e.ID] = engine
		}
	}
	if len(reported) == 0 {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return f.workloads.SetEngineNetworks(ctx, reported)
}

// engineOf returns the networks of a listed container. links is as in endpointInfo.
func engineOf(c Container, links map[string][]string) observed.Engine {
	var networks []observed.EngineNetwork
	for _, a := range c.Networks {
		n := observed.EngineNetwork{
			Name:     a.Network,
			Addrs:    validAddrs(a.IPAddress, a.GlobalIPv6Address),
			Priority: a.GwPriority,
			Gateways: len(validAddrs(a.Gateway, a.IPv6Gateway)),
			Links:    parseLinks(links[a.EndpointID]),
		}
		if len(n.Addrs) > 0 {
			networks = append(networks, n)
		}
	}
	return observed.NewEngine(networks)
}

func validAddrs(texts ...string) (addrs []netip.Addr) {
	for _, text := range texts {
		if ip, err := netip.ParseAddr(text); err == nil {
			addrs = append(addrs, ip)
		}
	}
	return addrs
}

// parseLinks returns the targets by alias. A link is TARGET, TARGET:ALIAS or /TARGET:/CONTAINER/ALIAS.
func parseLinks(links []string) map[string]string {
	targets := map[string]string{}
	for _, link := range links {
		target, alias, hasAlias := strings.Cut(strings.ToLower(link), ":")
		if !hasAlias {
			alias = target
		}
		targets[path.Base(alias)] = path.Base(target)
	}
	return targets
}

// linksOf returns the links of an inspected container, as in endpointInfo.
func linksOf(c Container) map[string][]string {
	links := map[string][]string{}
	for _, a := range c.Networks {
		links[a.EndpointID] = a.Links
	}
	return links
}

// NamesByNetwork returns the lower-case names of the running containers in each network, or nil if the
// engine does not respond.
func (f *Follower) NamesByNetwork(ctx context.Context) map[string]map[string]bool {
	f.inventory.settle(ctx)
	containers, isFilled := f.inventory.known()
	if !isFilled {
		return nil
	}

	names := map[string]map[string]bool{}
	for _, details := range containers {
		if !details.Running {
			continue
		}
		if !details.isInspected {
			return nil
		}
		for _, a := range details.Networks {
			if names[a.Network] == nil {
				names[a.Network] = map[string]bool{}
			}
			for _, name := range slices.Concat(a.Aliases, a.DNSNames, []string{details.Name}) {
				names[a.Network][strings.ToLower(name)] = true
			}
		}
	}
	return names
}
