//go:build linux

package trace

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/diag/failing"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/naming"
	"github.com/heddle-net/heddle/overlay/policy"
	"github.com/heddle-net/heddle/overlay/services"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// maxHolders is how many of a destination's workloads are examined. Most connections fail, so a fault that
// explains it is in most of them.
const maxHolders = 3

// destination is what a name or an address of failing connections stands for now.
type destination struct {
	isInside bool // it is, or was, in the client's network
	service  *services.Service
	holders  []holder
	port     uint16 // of the holders, or 0 if a lookup fails
	// movedTo is set if the client uses an address that the name no longer has. It is one that it does have,
	// and holders are the present ones.
	movedTo netip.Addr
}

// holder is a workload behind a destination.
type holder struct {
	name    string
	node    holderNode
	party   policy.Party
	health  string            // as in overlay.Record
	backend *services.Backend // nil unless the destination is a service

	report *tracing.HolderReport // nil if its node has not sent one
	err    error                 // of the request for it
}

func (h holder) String() string { return h.name + " on " + h.node.name }

// holderNode is what the client's node knows about another, or about itself.
type holderNode struct {
	id                overlay.NodeID // "" if it is not in the cluster
	name              string
	isDown, isDrained bool
	path              overlay.DataPath
}

// findDestination looks a question's destination up in the client's network. resolved has the addresses that
// its name has now. The holders' nodes have only their IDs.
func findDestination(z *zone.Zone, q failing.Question, resolved []netip.Addr) (d destination) {
	to := q.To.Addr()
	resolved = slices.DeleteFunc(slices.Clone(resolved), func(a netip.Addr) bool { return !isWorkloadAddr(z, a) })
	d.port, d.service = q.To.Port(), findService(z, q)

	switch {
	case to.IsValid():
		d.isInside = isWorkloadAddr(z, to)
	case d.service != nil:
		d.isInside = !d.service.IsExternal()
	default:
		short := shortName(z, q.Name) // a network may be named like a public domain, such as "dev"
		isQualified := short != q.Name && !strings.Contains(short, ".")
		d.isInside = len(resolved) > 0 || q.Last != failing.Holder{} || isQualified
	}
	if !d.isInside {
		return d
	}

	addrs := resolved
	if to.IsValid() {
		addrs = []netip.Addr{to}
	}
	if to.IsValid() && isStale(z, q, d.service, resolved) {
		addrs = nil
		if i := slices.IndexFunc(resolved, func(a netip.Addr) bool { return a.Is6() == to.Is6() }); i >= 0 {
			d.movedTo, to = resolved[i], resolved[i]
			addrs = slices.DeleteFunc(resolved, func(a netip.Addr) bool { return a.Is6() != to.Is6() })
		}
	}

	if d.service != nil {
		d.setBackends(z, to)
		return d
	}
	for _, a := range addrs {
		r := z.RecordAt(a)
		isListed := func(h holder) bool { return h.name == r.Workload && h.node.id == r.Owner }
		if r != nil && len(d.holders) < maxHolders && !slices.ContainsFunc(d.holders, isListed) {
			d.holders = append(d.holders, holderOf(r, a))
		}
	}
	return d
}

func isWorkloadAddr(z *zone.Zone, a netip.Addr) bool {
	subnet, inSubnet := z.SubnetOf(a)
	// The host's segment also has machines that heddle does not know.
	return inSubnet && a != subnet.Gateway && (!z.IsOnHostSegment() || z.RecordAt(a) != nil || z.IsVIP(a))
}

// shortName returns a name without heddle's domain and the network's.
func shortName(z *zone.Zone, name string) string {
	name, _ = naming.TrimDomain(name)
	return strings.TrimSuffix(name, "."+strings.ToLower(z.Name))
}

// findService returns the service that has a question's address or name, or nil.
func findService(z *zone.Zone, q failing.Question) (named *services.Service) {
	name := strings.TrimPrefix(shortName(z, strings.ToLower(q.Name)), "tasks.")
	for _, s := range z.Services() {
		if slices.Contains(s.VIPs, q.To.Addr()) {
			return s
		}
		if slices.Contains(s.DNSNames(), name) || named == nil && s.Name == q.Last.Service {
			named = s
		}
	}
	return named
}

// isStale reports whether the address of an attempt no longer belongs to the destination's name.
func isStale(z *zone.Zone, q failing.Question, s *services.Service, resolved []netip.Addr) bool {
	to := q.To.Addr()
	if slices.Contains(resolved, to) || z.IsVIP(to) {
		return false
	}

	r := z.RecordAt(to)
	switch {
	case r == nil:
		return true
	case s != nil:
		return !slices.ContainsFunc(s.Backends, func(b services.Backend) bool { return b.Endpoint == r.Endpoint })
	}
	name := shortName(z, q.Name)
	hasName := strings.EqualFold(r.Workload, name) || slices.ContainsFunc(r.Names, func(n string) bool { return strings.EqualFold(n, name) })
	_, err := netip.ParseAddr(name)
	isHeddlesName := err != nil && (len(resolved) > 0 || !strings.Contains(name, "."))
	return isHeddlesName && !hasName && r.Workload != q.Last.Workload
}

// setBackends sets the holders to the backend that has an address, or else to those that get the service's
// connections, or else to any.
func (d *destination) setBackends(z *zone.Zone, to netip.Addr) {
	backends := d.service.Backends
	for _, fits := range []func(services.Backend) bool{
		func(b services.Backend) bool { return slices.Contains(b.IPs, to) },
		func(b services.Backend) bool { return b.Active },
	} {
		if slices.ContainsFunc(backends, fits) {
			backends = slices.DeleteFunc(slices.Clone(backends), func(b services.Backend) bool { return !fits(b) })
		}
	}

	for _, b := range backends[:min(len(backends), maxHolders)] {
		h := holder{name: b.Workload, node: holderNode{id: b.Node}}
		for _, a := range b.IPs {
			if r := z.RecordAt(a); r != nil && (a.Is6() == to.Is6() || !h.party.Addr.IsValid()) {
				h = holderOf(r, a)
			}
		}
		h.backend = &b
		d.holders = append(d.holders, h)
	}

	if d.port != 0 && z.IsVIP(to) {
		port, _ := servicePort(overlay.ServiceRow{Ports: d.service.Ports, Publish: d.service.Publish}, tcpPort(d.port))
		d.port = port.Target
	}
}

func holderOf(r *overlay.Record, a netip.Addr) holder {
	return holder{
		name: r.Workload, node: holderNode{id: r.Owner}, health: r.Health,
		party: policy.Party{Kind: policy.Workload, Addr: a, Tags: r.Tags, IgnoredTags: r.IgnoredTags},
	}
}

func tcpPort(port uint16) overlay.ProtoPort { return overlay.ProtoPort{Proto: "tcp", Port: port} }
