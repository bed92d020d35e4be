package zone

import (
	"iter"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

// Zone holds the DNS data of one network.
type Zone struct {
	overlay.Network
	Partial  bool
	claims   []*overlay.Claim
	local    []*Endpoint
	services []*services.Service
	byName   map[string]int // indexes into services, by lower-case name
	byVIP    map[netip.Addr]int
	parents  map[string]bool // empty non-terminals above service names, in lower case
	names    *index[string]  // by lower-case name, and by each parent name with a leading dot
	addrs    *index[[16]byte]
}

// next returns the successor of z, which may be nil.
func (z *Zone) next(self overlay.NodeID, n Network, own []*Endpoint) *Zone {
	if z == nil {
		z = &Zone{names: &index[string]{}, addrs: &index[[16]byte]{}}
	}
	next := &Zone{
		Network: n.Network, Partial: n.Partial, claims: n.Claims, local: own, services: n.Services,
		byName: z.byName, byVIP: z.byVIP, parents: z.parents,
	}
	if !slices.EqualFunc(z.services, n.Services, func(a, b *services.Service) bool {
		return a == b || a.ID == b.ID && a.Updated == b.Updated
	}) {
		next.byName, next.byVIP, next.parents = map[string]int{}, map[netip.Addr]int{},
			parentsOf(n.Services)
		for i, s := range n.Services {
			next.byName[strings.ToLower(s.Name)] = i
			for _, ip := range s.VIPs {
				next.byVIP[ip] = i
			}
		}
	}
	c := change{from: z}
	overlay.ClaimChanges(z.claims, n.Claims, func(old, now *overlay.Claim) {
		if old != nil && old.Record.Owner != self && resolvable(&old.Record) {
			c.remove(&old.Record)
		}
		if now != nil && now.Record.Owner != self && resolvable(&now.Record) {
			c.add(&now.Record)
		}
	})
	if !slices.EqualFunc(z.local, own, (*Endpoint).equal) {
		for _, o := range z.local {
			c.remove(o.record(self))
		}
		for _, o := range own {
			c.add(o.record(self))
		}
	}
	next.names, next.addrs = c.done()
	return next
}

// change accumulates edits to a zone's indexes.
type change struct {
	from  *Zone
	names *edit[string] // nil until the first edit
	addrs *edit[[16]byte]
}

func (c *change) add(r *overlay.Record) { c.do(r, (*edit[string]).add, (*edit[[16]byte]).add) }
func (c *change) remove(r *overlay.Record) {
	c.do(r, (*edit[string]).remove, (*edit[[16]byte]).remove)
}

func (c *change) do(
	r *overlay.Record, name func(*edit[string], string, uint32, *overlay.Record),
	addr func(*edit[[16]byte], [16]byte, uint32, *overlay.Record),
) {
	if c.names == nil {
		c.names, c.addrs = c.from.names.edit(), c.from.addrs.edit()
	}
	addName := func(as string) {
		name(c.names, as, hashOf(as), r)
		for parent := range ancestors(as) {
			name(c.names, parent, hashOf(parent), r)
		}
	}
	workload := strings.ToLower(r.Workload)
	if workload != "" {
		addName(workload)
	}
	for i, alias := range r.Names {
		if alias = strings.ToLower(alias); alias != workload && alias != "" && !slices.ContainsFunc(
			r.Names[:i], func(s string) bool { return strings.EqualFold(s, alias) },
		) {
			addName(alias)
		}
	}
	for _, ip := range r.IPs {
		key := ip.As16()
		addr(c.addrs, key, hashOf(key[:]), r)
	}
}

func (c *change) done() (*index[string], *index[[16]byte]) {
	if c.names == nil {
		return c.from.names, c.from.addrs
	}
	return c.names.result, c.addrs.result
}

// service returns the service with the given lower-case name, or nil.
func (z *Zone) service(name string) *services.Service {
	if i, ok := z.byName[name]; ok {
		return z.services[i]
	}
	return nil
}

// named returns the records with the given lower-case name.
func (z *Zone) named(name string) iter.Seq[*overlay.Record] {
	return z.names.find(name, hashOf(name))
}

// hasDescendants reports whether any name ends in the given lower-case name.
func (z *Zone) hasDescendants(name string) bool {
	for range z.named("." + name) {
		return true
	}
	return z.parents[name]
}

// ancestors returns the parent domains of name, each with a leading dot.
func ancestors(name string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for i, c := range name {
			if c == '.' && !yield(name[i:]) {
				return
			}
		}
	}
}

// parentsOf returns the lower-case parent domains of the services' names, including their tasks and
// SRV names.
func parentsOf(all []*services.Service) map[string]bool {
	parents := map[string]bool{}
	for _, s := range all {
		name := strings.ToLower(s.Name)
		names := []string{"tasks." + name}
		for _, p := range s.Ports {
			if p.Name != "" {
				names = append(names, "_._"+p.Proto+"."+name, "_._"+p.Proto+".tasks."+name)
			}
		}
		for _, n := range names {
			for parent := range ancestors(n) {
				parents[parent[1:]] = true
			}
		}
	}
	return parents
}

// at returns the records with the given address.
func (z *Zone) at(ip netip.Addr) iter.Seq[*overlay.Record] {
	key := ip.As16()
	return z.addrs.find(key, hashOf(key[:]))
}

// resolvable reports whether r belongs in DNS: it is neither detaching nor deleted.
func resolvable(r *overlay.Record) bool {
	state, _ := overlay.SplitHealth(r.Health)
	return state != overlay.HealthLeaving && !r.Deleted
}

func (e *Endpoint) record(self overlay.NodeID) *overlay.Record {
	return &overlay.Record{
		Endpoint: e.ID, Owner: self, Workload: e.Workload, IPs: e.IPs, Names: e.Aliases,
	}
}

func (e *Endpoint) equal(o *Endpoint) bool {
	return e.ID == o.ID && e.Workload == o.Workload && slices.Equal(e.IPs, o.IPs) &&
		slices.Equal(e.Aliases, o.Aliases)
}
