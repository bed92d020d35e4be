//go:build linux

package resolver

import (
	"cmp"
	"net/netip"
	"reflect"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/internal/shortage"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// updateStandby lets the Podman containers that have no resolver but heddle's look up external names
// while the daemon is stopped. It reports whether another attempt may repair a failure. The caller holds mu.
func (r *Resolver) updateStandby(t *zone.Table) (again bool) {
	byNetwork := map[overlay.NetworkID][]nft.StandbyResolver{}
	var host []netip.Addr
	for _, client := range t.Clients() {
		if !client.IsPodman() {
			continue
		}
		if host == nil {
			host = r.cfg.Servers.Remote()
		}
		if l := r.listeners[podmanID(client)]; l != nil && len(slices.Concat(aardvarkServers(l.addrs.current()))) > 0 {
			continue // an external server would deny the names that Podman's resolver has
		}
		for network, s := range standbyResolvers(t, client, host) {
			s.Corrections = correctionsFor(client)
			byNetwork[network] = append(byNetwork[network], s)
		}
	}

	var failure error
	for id := range t.Zones() {
		l, all := r.listeners[id], byNetwork[id]
		slices.SortFunc(all, func(a, b nft.StandbyResolver) int { return a.Client.Compare(b.Client) })
		if l == nil {
			continue
		}

		if l.standby == nil || shortage.Is(l.standbyErr) || !reflect.DeepEqual(*l.standby, all) {
			l.standby = &all
			l.standbyErr = ignoreGone(r.cfg.Kernel.SetStandbyResolvers(datapath.NS{Path: l.nsPath}, all))
		}
		again = again || shortage.Is(l.standbyErr)
		failure = cmp.Or(failure, l.standbyErr)
	}
	lasting.Set(r.cfg.Log,
		"failed to update the DNS rules that Podman containers use while the daemon is stopped; load the module nft_socket, and restart the daemon",
		failure)
	return again
}

// standbyResolvers returns a client's standby resolver in each network that has egress. It has none under an
// enforced policy, which only the daemon can apply to names.
func standbyResolvers(t *zone.Table, client *zone.Client, host []netip.Addr) map[overlay.NetworkID]nft.StandbyResolver {
	if slices.ContainsFunc(client.Zones(), func(z *zone.Zone) bool { return z.Policy.Enforced() }) {
		return nil
	}

	var servers []netip.Addr
	for _, e := range client.Endpoints {
		servers = append(servers, e.DNSServers...)
	}
	if len(servers) == 0 {
		servers = host
	}
	server := slices.IndexFunc(servers, func(ip netip.Addr) bool { return ip.Is4() && !ip.IsLoopback() })
	if server < 0 {
		return nil
	}

	all := map[overlay.NetworkID]nft.StandbyResolver{}
	for _, e := range client.Endpoints {
		z := t.Zones()[e.Network]
		for _, ip := range e.IPs {
			if subnet, found := z.SubnetOf(ip); found && ip.Is4() && !z.Internal {
				all[e.Network] = nft.StandbyResolver{Client: ip, Gateway: subnet.Gateway, Server: servers[server]}
			}
		}
	}
	return all
}
