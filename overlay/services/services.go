// Package services determines the backends of each service, and which of them receive new
// connections.
//
// It does no I/O. DNS, virtual IPs and published ports are all derived from its results.
package services

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// Input is a node's view of one network.
type Input struct {
	Services  []overlay.Service
	Index     *Index            // of Services; reuse it while they are unchanged; built if nil
	Records   []*overlay.Record // one per live endpoint, including local ones
	Nodes     map[overlay.NodeID]overlay.Node
	Suspended map[overlay.NodeID]time.Time // when each unreachable node was suspended
	Self      overlay.NodeID
	// Now is zero while Records may be incomplete. Backends found then are not new, so they get no
	// slow start.
	Now time.Time
}

// Service is a service with its backends. It is immutable.
type Service struct {
	overlay.Service
	Backends []Backend // sorted by endpoint ID
}

// Backend is an endpoint that belongs to a service.
type Backend struct {
	Endpoint overlay.EndpointID
	Workload string
	Node     overlay.NodeID
	IPs      []netip.Addr

	Active bool      // it is active: it is in DNS and receives new connections
	Reason Reason    // why it is out of rotation, or ""
	Detail string    // the cause that its node reported
	Since  time.Time // when Out, or else its health, last changed; zero if unknown

	local, inZone bool // it is on this node; it is in this node's zone
	stepsLeft     int  // remaining slow start steps
}

// Reason is why a backend is out of rotation.
type Reason string

const (
	Starting  Reason = "starting"  // its health checks have not passed yet
	Unhealthy Reason = "unhealthy" // its health checks fail
	Leaving   Reason = "leaving"   // it is being detached; established connections continue
	Draining  Reason = "draining"  // its node is draining; established connections continue
	Suspended Reason = "suspended" // its node is unreachable
)

// KeepsFlows reports whether established flows of a protocol stay with the backend. Connections do
// for as long as it exists, because neither a failed check nor a silent daemon shows that they are
// broken. A UDP flow has no end, so it moves to another backend instead.
func (b Backend) KeepsFlows(proto string) bool {
	return proto != "udp" || b.Active || b.Reason == Leaving || b.Reason == Draining
}

// Finder incrementally computes the backends of a network's services, at a cost that grows with the
// changes. The zero value is ready to use. It is not safe for concurrent use.
type Finder struct {
	index   *Index
	members map[overlay.EndpointID]*member
	round   uint64
	settled bool // the last Input had all records
	found   []*Service
	ready   map[overlay.EndpointID]time.Time // see noteReady
	due     map[int]time.Time                // time of the next slow start step, by service index
}

// member is the last seen state of an endpoint.
type member struct {
	Backend
	record    *overlay.Record
	services  []int  // indexes of its services
	seen      uint64 // the last round in which it was present
	changedIn uint64
}

// Next returns the services in input order, with their backends. An unchanged service keeps its
// pointer, so callers can detect changes by comparing pointers. The result is immutable.
func (f *Finder) Next(in Input) []*Service {
	if in.Index == nil {
		in.Index = NewIndex(in.Services)
	}
	// touched maps the index of each affected service to its new or changed members.
	touched := map[int][]*member{}
	if in.Index != f.index {
		f.reset(in)
		for i := range in.Services {
			touched[i] = nil
		}
	}
	f.updateMembers(in, touched)
	f.settled = !in.Now.IsZero()
	for i, due := range f.due {
		if _, ok := touched[i]; !ok && (in.Now.IsZero() || !in.Now.Before(due)) {
			touched[i] = nil
		}
	}
	next := f.found
	for i, added := range touched {
		s := f.find(i, added, in.Now)
		if s == f.found[i] {
			continue
		}
		if &next[0] == &f.found[0] {
			next = slices.Clone(next)
		}
		next[i] = s
	}
	f.found = next
	return next
}

// reset switches to a new list of services, reusing the results for unchanged ones.
func (f *Finder) reset(in Input) {
	old := make(map[overlay.ServiceID]*Service, len(f.found))
	for _, s := range f.found {
		old[s.ID] = s
	}
	ready := map[overlay.EndpointID]time.Time{}
	for _, r := range in.Records {
		if since, ok := f.ready[r.Endpoint]; ok {
			ready[r.Endpoint] = since
		}
	}
	f.ready, f.due = ready, map[int]time.Time{}
	f.index, f.members, f.found = in.Index, map[overlay.EndpointID]*member{}, make([]*Service,
		len(in.Services))
	for i, s := range in.Services {
		if f.found[i] = old[s.ID]; f.found[i] == nil || f.found[i].Updated != s.Updated {
			f.found[i] = &Service{Service: s}
		}
	}
}

// updateMembers compares all records with the known members, and adds the affected services to
// touched.
func (f *Finder) updateMembers(in Input, touched map[int][]*member) {
	f.round++
	touch := func(m *member) {
		for _, i := range m.services {
			if _, ok := touched[i]; !ok {
				touched[i] = nil
			}
		}
	}
	present := 0
	for _, r := range in.Records {
		m, b := f.members[r.Endpoint], in.backend(r)
		if m != nil && m.equal(b) && m.sameSelection(r) {
			m.record = r
		} else {
			if m != nil {
				touch(m)
			}
			m = &member{Backend: b, record: r, services: in.servicesOf(r), changedIn: f.round}
			f.members[r.Endpoint] = m
			f.noteReady(b, in.Now)
			for _, i := range m.services {
				touched[i] = append(touched[i], m)
			}
		}
		if m.seen != f.round {
			m.seen = f.round
			present++
		}
	}
	if present == len(f.members) {
		return
	}
	for id, m := range f.members {
		if m.seen != f.round {
			touch(m)
			delete(f.members, id)
			delete(f.ready, id)
		}
	}
}

// sameSelection reports whether r belongs to the same services as m.
func (m *member) sameSelection(r *overlay.Record) bool {
	return m.record == r || m.record.Service == r.Service && m.record.Deleted == r.Deleted &&
		maps.Equal(m.record.Labels, r.Labels)
}

// find returns the service with the given index and its current backends.
func (f *Finder) find(index int, added []*member, now time.Time) *Service {
	old := f.found[index]
	backends := make([]Backend, 0, len(old.Backends)+len(added))
	for _, b := range old.Backends {
		if m := f.members[b.Endpoint]; m != nil && m.changedIn != f.round {
			backends = append(backends, b)
		}
	}
	for _, m := range added {
		backends = append(backends, m.Backend)
	}
	slices.SortFunc(backends,
		func(a, b Backend) int { return strings.Compare(string(a.Endpoint), string(b.Endpoint)) })
	// Backends on suspended nodes are the last resort: they may be healthy, and this node may be
	// the one that is partitioned.
	lastResort := !slices.ContainsFunc(backends, func(b Backend) bool { return b.Reason == "" })
	for i := range backends {
		backends[i].Active = backends[i].Reason == "" || lastResort && backends[i].Reason == Suspended
	}
	f.stepSlowStarts(index, backends, now)
	if slices.EqualFunc(old.Backends, backends, Backend.equal) {
		return old
	}
	return &Service{old.Service, backends}
}

// Index finds services by an endpoint's service name and labels. It is valid while the list of
// services is unchanged.
type Index struct {
	byName  map[string][]int // indexes into the list
	byLabel map[[2]string][]int
}

// NewIndex returns the index of a list of services.
func NewIndex(all []overlay.Service) *Index {
	x := &Index{map[string][]int{}, map[[2]string][]int{}}
	for i, s := range all {
		x.byName[s.Name] = append(x.byName[s.Name], i)
		// Index by one label; the rest of the selector is checked during lookup.
		if keys := slices.Sorted(maps.Keys(s.Selector)); len(keys) > 0 {
			k := [2]string{keys[0], s.Selector[keys[0]]}
			x.byLabel[k] = append(x.byLabel[k], i)
		}
	}
	return x
}

// servicesOf returns the indexes of the services that r belongs to.
func (in Input) servicesOf(r *overlay.Record) (indexes []int) {
	if r.Deleted || len(r.IPs) == 0 {
		return nil
	}
	indexes = slices.Clone(in.Index.byName[r.Service])
	if len(in.Index.byLabel) == 0 {
		return indexes
	}
	for k, v := range r.Labels {
		for _, i := range in.Index.byLabel[[2]string{k, v}] {
			if s := &in.Services[i]; r.Service != s.Name && (len(s.Selector) == 1 || s.Selects(r)) {
				indexes = append(indexes, i)
			}
		}
	}
	return indexes
}

// backend returns the Backend for a record.
func (in Input) backend(r *overlay.Record) Backend {
	state, detail := overlay.SplitHealth(r.Health)
	b := Backend{
		Endpoint: r.Endpoint, Workload: r.Workload, Node: r.Owner, IPs: r.IPs, Detail: detail,
	}
	if r.Since != 0 {
		b.Since = time.Unix(r.Since, 0)
	}
	since, suspended := in.Suspended[r.Owner]
	node, known := in.Nodes[r.Owner]
	zone := node.Labels[overlay.ZoneLabel]
	b.local = r.Owner == in.Self
	b.inZone = zone != "" && zone == in.Nodes[in.Self].Labels[overlay.ZoneLabel]
	switch {
	case state == overlay.HealthLeaving:
		b.Reason = Leaving
	case known && node.Availability == overlay.Drain:
		b.Reason = Draining
	case state == overlay.HealthUnhealthy:
		b.Reason = Unhealthy
	case state == overlay.HealthStarting:
		b.Reason = Starting
	case suspended:
		b.Reason, b.Since = Suspended, since
	}
	b.Active = b.Reason == ""
	return b
}

func (b Backend) equal(o Backend) bool {
	return b.Endpoint == o.Endpoint && b.Workload == o.Workload && b.Node == o.Node &&
		b.Active == o.Active && b.Reason == o.Reason &&
		b.inZone == o.inZone && b.stepsLeft == o.stepsLeft &&
		b.Detail == o.Detail && b.Since.Equal(o.Since) && slices.Equal(b.IPs, o.IPs)
}
