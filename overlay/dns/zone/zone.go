package zone

import (
	"iter"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/policy"
	"github.com/heddle-net/heddle/overlay/services"
)

// Zone holds the DNS data of one network.
type Zone struct {
	overlay.Network
	Fetching  bool
	claims    []*overlay.Claim
	local     []*Endpoint
	unreached map[overlay.NodeID]bool
	impaired  map[overlay.NodeID]overlay.DataPath

	destinations policy.Destinations // of the network's policy

	services       []*services.Service
	serviceByName  map[string]int // indexes into services, by lower-case name and by alias
	serviceByVIP   map[netip.Addr]int
	serviceParents map[string]bool // empty non-terminals above service names, in lower case
	aliasDomains   []string

	names *index[string] // by lower-case name, and by each parent name with a leading dot
	addrs *index[[16]byte]
}

// next returns the successor of z, which may be nil.
func (z *Zone) next(self overlay.NodeID, n Network, local []*Endpoint) *Zone {
	if z == nil {
		z = &Zone{names: &index[string]{}, addrs: &index[[16]byte]{}}
	}
	next := &Zone{
		Network:        n.Network,
		Fetching:       n.Fetching,
		claims:         n.Claims,
		unreached:      n.Unreached,
		impaired:       n.Impaired,
		local:          local,
		services:       n.Services,
		serviceByName:  z.serviceByName,
		serviceByVIP:   z.serviceByVIP,
		serviceParents: z.serviceParents,
		aliasDomains:   z.aliasDomains,
		destinations:   z.destinations,
	}
	if n.Policy != z.Policy {
		next.destinations = policy.DestinationsOf(n.Policy)
	}
	if !slices.EqualFunc(z.services, n.Services, isSameServiceVersion) {
		next.indexServices()
	}

	changes := indexChanges{base: z}
	isIndexed := func(c *overlay.Claim) bool {
		return c != nil && c.Record.Owner != self && isResolvable(&c.Record)
	}
	overlay.ClaimChanges(z.claims, n.Claims, func(before, after *overlay.Claim) {
		if isIndexed(before) {
			changes.remove(&before.Record)
		}
		if isIndexed(after) {
			changes.add(&after.Record)
		}
	})

	if !slices.EqualFunc(z.local, local, (*Endpoint).hasSameRecord) {
		for _, e := range z.local {
			changes.remove(e.record(self))
		}
		for _, e := range local {
			changes.add(e.record(self))
		}
	}

	next.names, next.addrs = changes.result()
	return next
}

func isSameServiceVersion(a, b *services.Service) bool {
	return a == b || a.ID == b.ID && a.Updated == b.Updated
}

// indexServices replaces the indexes of z.services.
func (z *Zone) indexServices() {
	z.serviceByName = map[string]int{}
	z.serviceByVIP = map[netip.Addr]int{}
	z.serviceParents = parentsOf(z.services)
	z.aliasDomains = aliasDomainsOf(z.services)
	for i, s := range z.services {
		for _, name := range s.DNSNames() {
			z.serviceByName[name] = i
		}
		for _, ip := range s.VIPs {
			z.serviceByVIP[ip] = i
		}
	}
}

// indexChanges accumulates edits to a zone's indexes of records.
type indexChanges struct {
	base  *Zone
	names *edit[string] // nil until the first edit
	addrs *edit[[16]byte]
}

// editFunc is the add or the remove method of an edit.
type editFunc[K comparable] func(e *edit[K], key K, hash uint32, r *overlay.Record)

func (c *indexChanges) add(r *overlay.Record) {
	c.apply(r, (*edit[string]).add, (*edit[[16]byte]).add)
}

func (c *indexChanges) remove(r *overlay.Record) {
	c.apply(r, (*edit[string]).remove, (*edit[[16]byte]).remove)
}

// apply calls editName or editAddr for each key under which r is indexed.
func (c *indexChanges) apply(r *overlay.Record, editName editFunc[string], editAddr editFunc[[16]byte]) {
	if c.names == nil {
		c.names, c.addrs = c.base.names.edit(), c.base.addrs.edit()
	}
	editWithParents := func(name string) {
		editName(c.names, name, hashOf(name), r)
		if overlay.IsWildcard(name) { // it must have no effect unless the network allows it
			return
		}
		for parent := range ancestors(name) {
			editName(c.names, parent, hashOf(parent), r)
		}
	}

	workload := strings.ToLower(r.Workload)
	if workload != "" {
		editWithParents(workload)
	}
	for i, alias := range r.Names {
		alias = strings.ToLower(alias)
		isRepeated := alias == workload || containsFold(r.Names[:i], alias)
		if alias != "" && !isRepeated {
			editWithParents(alias)
		}
	}

	for _, ip := range r.IPs {
		key := ip.As16()
		editAddr(c.addrs, key, hashOf(key[:]), r)
	}
}

func containsFold(names []string, name string) bool {
	return slices.ContainsFunc(names, func(s string) bool { return strings.EqualFold(s, name) })
}

// result returns the edited indexes, which are the original ones if nothing has changed.
func (c *indexChanges) result() (*index[string], *index[[16]byte]) {
	if c.names == nil {
		return c.base.names, c.base.addrs
	}
	return c.names.result, c.addrs.result
}

// service returns the service with the given lower-case name, or nil.
func (z *Zone) service(name string) *services.Service {
	if i, ok := z.serviceByName[name]; ok {
		return z.services[i]
	}
	return nil
}

// recordsNamed returns the records with the given lower-case name.
func (z *Zone) recordsNamed(name string) iter.Seq[*overlay.Record] {
	return z.names.find(name, hashOf(name))
}

// hasDescendants reports whether any name ends in the given lower-case name.
func (z *Zone) hasDescendants(name string) bool {
	for range z.recordsNamed("." + name) {
		return true
	}
	return z.serviceParents[name]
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
func parentsOf(list []*services.Service) map[string]bool {
	parents := map[string]bool{}
	for _, s := range list {
		name := strings.ToLower(s.Name)
		names := append([]string{"tasks." + name}, s.Aliases...)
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

// recordsAt returns the records with the given address.
func (z *Zone) recordsAt(ip netip.Addr) iter.Seq[*overlay.Record] {
	key := ip.As16()
	return z.addrs.find(key, hashOf(key[:]))
}

// isResolvable reports whether r belongs in DNS: it is neither detaching nor deleted. A container that
// is only stopping still does.
func isResolvable(r *overlay.Record) bool {
	return !overlay.IsDetaching(r.Health) && !r.Deleted
}

// record returns the part of the endpoint's record that DNS answers are built from.
func (e *Endpoint) record(self overlay.NodeID) *overlay.Record {
	return &overlay.Record{
		Endpoint:    e.ID,
		Owner:       self,
		Workload:    e.Workload,
		IPs:         e.IPs,
		Names:       e.Aliases,
		Health:      e.Health,
		Host:        e.Host,
		Tags:        e.Tags,
		IgnoredTags: e.IgnoredTags,
	}
}

func (e *Endpoint) hasSameRecord(other *Endpoint) bool {
	return e.hasSameNames(other) && e.Health == other.Health &&
		slices.Equal(e.Tags, other.Tags) && slices.Equal(e.IgnoredTags, other.IgnoredTags)
}

func (e *Endpoint) hasSameNames(other *Endpoint) bool {
	return e.ID == other.ID && e.Workload == other.Workload && slices.Equal(e.IPs, other.IPs) &&
		slices.Equal(e.Aliases, other.Aliases)
}
