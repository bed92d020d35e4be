//go:build linux

package resolver

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// aardvarkDir has a file for each network that Podman's resolver serves. Its first word lists the
// resolver's addresses, and its name has internalSuffix if queries are not forwarded.
const (
	aardvarkDir    = "/run/containers/networks/aardvark-dns"
	internalSuffix = "%int"
)

// podmanListeners returns the listeners for the containers that are also on a bridge of Podman. Their
// resolv.conf lists the servers of all networks, so each must give the same answers (decision 102).
func (r *Resolver) podmanListeners(t *zone.Table) map[overlay.NetworkID]*listenerSpec {
	hostAddrs := sync.OnceValue(func() []netip.Prefix {
		addrs, _ := net.InterfaceAddrs()
		return globalPrefixes(addrs)
	})

	specs := map[overlay.NetworkID]*listenerSpec{}
	for _, client := range t.Clients() {
		servers := client.PodmanServers(hostAddrs)
		if len(servers) == 0 {
			continue
		}

		spec := &listenerSpec{
			id:        podmanID(client),
			ns:        client.Namespace,
			addrs:     []netip.Addr{zone.Loopback},
			intercept: servers,
			fetching:  client.Fetching(),
			create:    r.newPodmanListener,
		}
		if slices.ContainsFunc(servers, netip.Addr.Is6) {
			spec.addrs = append(spec.addrs, netip.IPv6Loopback())
		}
		specs[spec.id] = spec
	}
	return specs
}

func podmanID(client *zone.Client) overlay.NetworkID {
	return overlay.NetworkID(fmt.Sprint("podman-", client.Namespace.Inode))
}

func (r *Resolver) newPodmanListener(ns datapath.NS) *listener {
	addrs := &liveAddrs{ns: ns}
	engine := &dns.Engine{
		Podman:     true,
		Dial:       dialerInside(ns),
		Interfaces: addrs.current,
		Servers: func() []netip.AddrPort {
			return slices.Concat(aardvarkServers(addrs.current()))
		},
		Forwarders: func() []netip.AddrPort {
			forwarding, _ := aardvarkServers(addrs.current())
			return forwarding
		},
	}

	server := dns.NewServerInside(ns, overridable(engine.Before(r.cfg.Servers)), r.counts, r.cfg.Log).WithHostRoutes(r.cfg.HostDNS.Routes)
	return &listener{
		server:   server.WithGate(r.cfg.Policies, r.cfg.Servers).WithEngine(engine),
		addrs:    addrs,
		redirect: &redirect{ns: ns, from: netip.AddrPortFrom(zone.Loopback, dnsPort)},
	}
}

// aardvarkServers returns the addresses of Podman's resolver in a container's subnets.
func aardvarkServers(interfaces [][]netip.Prefix) (forwarding, internal []netip.AddrPort) {
	subnets := slices.Concat(interfaces...)
	files, _ := os.ReadDir(aardvarkDir) // absent until a network has DNS
	for _, file := range files {
		text, _ := os.ReadFile(filepath.Join(aardvarkDir, file.Name()))
		line, _, _ := strings.Cut(string(text), "\n")
		list, _, _ := strings.Cut(line, " ")
		first, _, _ := strings.Cut(list, ",")

		ip, _ := netip.ParseAddr(first)
		if !slices.ContainsFunc(subnets, func(p netip.Prefix) bool { return p.Contains(ip) }) {
			continue
		}
		if strings.HasSuffix(file.Name(), internalSuffix) {
			internal = append(internal, netip.AddrPortFrom(ip, dnsPort))
		} else {
			forwarding = append(forwarding, netip.AddrPortFrom(ip, dnsPort))
		}
	}
	return forwarding, internal
}

// stopIntercepting lets containers reach Podman's resolver while no daemon runs. A redirect stays if
// queries can wait for a restart or answers need corrections, because the kernel suspends it when the sockets
// close. The caller holds mu.
func (r *Resolver) stopIntercepting() {
	for _, l := range r.listeners {
		if l.redirect == nil || len(l.redirect.others) == 0 {
			continue
		}
		isUseful := r.cfg.Store.socket != "" || len(l.redirect.corrections) > 0
		if !isUseful || l.redirect.fallback != nft.FallbackAfterRefusal {
			r.logError(r.releaseServers(l))
		}
	}
}
