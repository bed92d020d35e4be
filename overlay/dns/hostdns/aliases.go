//go:build linux

package hostdns

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"

	"github.com/godbus/dbus/v5"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/naming"
)

const (
	maxDomains    = 255 // systemd-resolved accepts 256 for a link, and one is heddle's own
	loopbackIndex = 1   // reported for every server at a loopback address
	dnsPort       = 53
)

// scope is the global configuration of systemd-resolved, or that of an interface that is not heddle's.
type scope struct {
	servers   []netip.AddrPort
	domains   []string // "" is the root
	isDefault bool     // it gets the names that no domain matches
	isStrict  bool     // it requires TLS or DNSSEC, which heddle's forwarder lacks
}

// routing is how the domains of aliases fit into the host's configuration. It is immutable.
type routing struct {
	scopes   []scope
	routed   map[string]bool   // the domains that go to heddle
	problems map[string]Result // by interface
}

// planRouting routes the domains of the links' aliases, except where that would weaken or race with
// the host's own settings.
func planRouting(scopes []scope, links []zone.HostLink) *routing {
	r := &routing{scopes: scopes, routed: map[string]bool{}, problems: map[string]Result{}}
	for _, link := range links {
		for _, domain := range link.Domains {
			obstacle := r.obstacleTo(domain)
			if obstacle == "" {
				r.routed[domain] = true
				continue
			}
			r.problems[link.Interface] = Result{
				Link: link, Verdict: overlay.Warning, Fix: "resolvectl status",
				Problem: fmt.Sprintf("the aliases in %s do not resolve on this host, because %s; append .%s to them here",
					domain, obstacle, zone.Domain),
			}
		}
	}
	return r
}

// obstacleTo returns why a domain cannot go to heddle, or "".
func (r *routing) obstacleTo(domain string) string {
	for _, s := range r.scopesFor(domain) {
		if s.isStrict {
			return "systemd-resolved requires DNSSEC or TLS for that domain"
		}
		if slices.Contains(s.domains, domain) { // it would ask both, and take the first reply
			return "systemd-resolved has that search or routing domain for another server"
		}
	}
	if len(r.routed) >= maxDomains && !r.routed[domain] {
		return fmt.Sprintf("at most %d domains can be routed", maxDomains)
	}
	return ""
}

// scopesFor returns the scopes that get a name, as described in systemd-resolved.service(8).
func (r *routing) scopesFor(name string) []scope {
	for _, domain := range append(slices.Collect(naming.Domains(name)), "") {
		lacksDomain := func(s scope) bool { return !slices.Contains(s.domains, domain) }
		if best := slices.DeleteFunc(slices.Clone(r.scopes), lacksDomain); len(best) > 0 {
			return best
		}
	}
	return slices.DeleteFunc(slices.Clone(r.scopes), func(s scope) bool { return !s.isDefault })
}

// domainsOf returns a link's routing domains.
func (r *routing) domainsOf(link zone.HostLink) []domain {
	domains := []domain{{Name: zone.Domain, RoutingOnly: true}}
	for _, name := range link.Domains {
		if r.routed[name] {
			domains = append(domains, domain{Name: name, RoutingOnly: true})
		}
	}
	return domains
}

// Routes implements dns.HostRoutes.
func (k *Keeper) Routes(name string) (servers []netip.AddrPort, isRouted bool) {
	r := k.routing.Load()
	if r == nil { // the settings of an earlier daemon may be in force
		return nil, true
	}

	for _, s := range r.scopesFor(name) {
		if !s.isStrict {
			servers = append(servers, s.servers...)
		}
	}
	for domain := range naming.Domains(name) {
		isRouted = isRouted || r.routed[domain]
	}
	return servers, isRouted
}

// updateRouting must precede the configuration of the links, so that their queries can be forwarded.
func (k *Keeper) updateRouting(r resolved, links []zone.HostLink) (err error) {
	var scopes []scope
	if slices.ContainsFunc(links, func(l zone.HostLink) bool { return len(l.Domains) > 0 }) {
		if scopes, err = r.scopes(links); err != nil {
			return err
		}
	}

	servers, err := r.servers()
	if err != nil {
		return err
	}
	if servers.dependOnFallback(links) { // no link is configured
		links = nil
	}
	k.routing.Store(planRouting(scopes, links))
	return nil
}

// These types are D-Bus structs.
type (
	serverWithPort struct {
		Index, Family int32
		Bytes         []byte
		Port          uint16
		Name          string
	}
	indexedDomain struct {
		Index       int32
		Name        string
		RoutingOnly bool
	}
)

// scopes returns the scopes that have a server other than the links' gateways.
func (r resolved) scopes(links []zone.HostLink) (scopes []scope, _ error) {
	var global map[string]dbus.Variant
	if err := r.call(managerPath, propertiesInterface+".GetAll", &global, managerInterface); err != nil {
		return nil, err
	}

	servers := foreignServers(global, links)
	for _, index := range slices.Sorted(maps.Keys(servers)) {
		properties := global
		if index != 0 {
			var err error
			if properties, err = r.linkProperties(index); err != nil {
				return nil, err
			}
		}

		s := scope{
			servers:   servers[index],
			isDefault: property(properties, "DefaultRoute", true),
			isStrict:  property(properties, "DNSSEC", "") == "yes" || property(properties, "DNSOverTLS", "") == "yes",
		}
		for _, d := range property(global, "Domains", []indexedDomain{}) {
			if d.Index == index {
				s.domains = append(s.domains, naming.Canonical(d.Name))
			}
		}
		scopes = append(scopes, s)
	}
	return scopes, nil
}

// foreignServers returns the servers that are not heddle's, by interface. The global ones have index 0.
func foreignServers(global map[string]dbus.Variant, links []zone.HostLink) map[int32][]netip.AddrPort {
	all := property(global, "DNSEx", []serverWithPort{})
	if len(all) == 0 { // before systemd 246
		for _, s := range property(global, "DNS", []server{}) {
			all = append(all, serverWithPort{Index: s.Index, Bytes: s.Bytes})
		}
	}

	byIndex := map[int32][]netip.AddrPort{}
	for _, s := range all {
		ip, _ := netip.AddrFromSlice(s.Bytes)
		if slices.ContainsFunc(links, func(l zone.HostLink) bool { return l.Gateway == ip }) {
			continue
		}
		if ip.IsLinkLocalUnicast() {
			ip = ip.WithZone(strconv.Itoa(int(s.Index)))
		}
		if s.Index == loopbackIndex {
			s.Index = 0
		}
		byIndex[s.Index] = append(byIndex[s.Index], netip.AddrPortFrom(ip, cmp.Or(s.Port, dnsPort)))
	}
	return byIndex
}

// property returns the value of a property, or absent if this version lacks it.
func property[T any](all map[string]dbus.Variant, name string, absent T) (value T) {
	if v, exists := all[name]; !exists || v.Store(&value) != nil {
		return absent
	}
	return value
}
