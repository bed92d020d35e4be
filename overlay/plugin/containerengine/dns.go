package containerengine

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/policy"
)

// checkDNSServers reports each container whose --dns servers are bypassed because of a network
// policy. The condition must match the one for dns.ForwardFromHost in package monitor.
func (f *Follower) checkDNSServers(containers []Container, infos endpointInfos, local []overlay.Endpoint, report func(error)) {
	byContainer := map[string][]overlay.Endpoint{}
	for _, e := range local {
		if info := infos.of(e); len(info.dns) > 0 {
			byContainer[info.container] = append(byContainer[info.container], e)
		}
	}
	if len(byContainer) == 0 {
		return
	}

	networks := maps.Collect(f.networks.Networks())
	for _, c := range containers {
		engine := engineOf(c, nil)
		first := slices.IndexFunc(byContainer[c.ID], func(e overlay.Endpoint) bool {
			return !networks[e.NetworkID].Internal && engine.IsFirst(e.IPv4.Addr(), e.IPv6.Addr())
		})
		if first < 0 {
			continue
		}

		e := byContainer[c.ID][first]
		if p := networks[e.NetworkID].Policy; !p.Enforced() || hasDNSRule(p, e) {
			continue
		}

		servers := overlay.Several(infos.of(e).dns)
		report(fmt.Errorf(
			`ignoring --dns %s of container %s and using the host's resolvers, because network %s enforces a policy; add a rule from the container to the server's IP address with ports = ["53/udp", "53/tcp"], or remove --dns`,
			servers, c.Name, e.NetworkName))
	}
}

// hasDNSRule reports whether a rule of the policy names the DNS port for one of e's addresses.
func hasDNSRule(p *overlay.NetworkPolicy, e overlay.Endpoint) bool {
	return slices.ContainsFunc(e.Addresses(), func(a netip.Prefix) bool {
		return policy.NamesDNSPort(p, policy.Party{Kind: policy.Workload, Tags: e.Tags, IgnoredTags: e.IgnoredTags, Addr: a.Addr()})
	})
}
