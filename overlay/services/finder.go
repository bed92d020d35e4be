package services

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/claims"
	"github.com/heddle-net/heddle/overlay/policy"
)

// Finder incrementally computes the backends of a network's services, at a cost that grows with the
// changes. The zero value is ready to use. It is not safe for concurrent use.
type Finder struct {
	last          Input
	members       map[overlay.EndpointID]*member
	pass          uint64              // counts the calls of Next
	hadAllRecords bool                // in the last Input
	services      []*Service          // the last result
	destinations  policy.Destinations // of the last Input's policy

	readySince map[overlay.EndpointID]time.Time // see noteReady
	nextStep   map[int]time.Time                // of a slow start, by service index
}

// member is the last seen state of an endpoint that belongs to a service.
type member struct {
	Backend
	record    *overlay.Record
	services  []int  // indexes of its services
	changedIn uint64 // the last pass in which it changed
}

// touchedServices maps the index of each service that must be rebuilt to its new or changed members.
type touchedServices map[int][]*member

// add marks services as touched, without adding members.
func (t touchedServices) add(indexes ...int) {
	for _, i := range indexes {
		if _, ok := t[i]; !ok {
			t[i] = nil
		}
	}
}

// Next returns the services in input order, with their backends. An unchanged service keeps its
// pointer, so callers can detect changes by comparing pointers. The result is immutable, and so
// are the lists and maps of in.
func (f *Finder) Next(in Input) []*Service {
	if in.Index == nil {
		in.Index = NewIndex(in.Services)
	}

	touched := touchedServices{}
	redefined := in.Index != f.last.Index || !reflect.DeepEqual(in.Policy, f.last.Policy) // quick for the same pointer
	if redefined {
		f.reset(in)
		for i := range in.Services {
			touched.add(i)
		}
	}
	f.updateMembers(in, redefined, touched)
	f.last = in
	f.hadAllRecords = !in.Now.IsZero()
	for i, due := range f.nextStep {
		if in.Now.IsZero() || !in.Now.Before(due) {
			touched.add(i)
		}
	}

	// The previous result is immutable, so copy it before the first change.
	next := f.services
	isCopy := false
	for i, added := range touched {
		s := f.rebuild(i, added, in.Now)
		if s == f.services[i] {
			continue
		}
		if !isCopy {
			next = slices.Clone(next)
			isCopy = true
		}
		next[i] = s
	}
	f.services = next
	return next
}

// reset switches to a new list of services or a new policy, reusing the results for unchanged services.
func (f *Finder) reset(in Input) {
	f.destinations = policy.DestinationsOf(in.Policy)
	f.readySince = f.alreadyReady()
	f.nextStep = map[int]time.Time{}
	f.members = map[overlay.EndpointID]*member{}

	previous := make(map[overlay.ServiceID]*Service, len(f.services))
	for _, s := range f.services {
		previous[s.ID] = s
	}
	f.services = make([]*Service, len(in.Services))
	for i, s := range in.Services {
		if old := previous[s.ID]; old != nil && SameVersion(old.Service, s) {
			f.services[i] = old
		} else {
			f.services[i] = &Service{Service: s}
		}
	}
}

// SameVersion reports whether two definitions of a service are equal. After an upgrade, one of them may
// lack the ingress nodes, because an older build has stored it.
func SameVersion(a, b overlay.Service) bool {
	return a.ID == b.ID && a.Updated == b.Updated && len(a.IngressNodes) == len(b.IngressNodes)
}

// alreadyReady returns readySince with the other endpoints that were ready in the last Input. They are
// not new if a service selects them now.
func (f *Finder) alreadyReady() map[overlay.EndpointID]time.Time {
	ready := map[overlay.EndpointID]time.Time{}
	add := func(r *overlay.Record) {
		if f.last.backend(r).Reason == "" {
			ready[r.Endpoint] = time.Time{}
		}
	}
	for _, r := range f.last.Records {
		add(r)
	}
	for _, c := range f.last.Claims {
		if c.Record.Owner != f.last.Self {
			add(&c.Record)
		}
	}

	maps.Copy(ready, f.readySince)
	return ready
}

// updateMembers examines the endpoints that may have changed, and adds the affected services to touched.
func (f *Finder) updateMembers(in Input, redefined bool, touched touchedServices) {
	f.pass++
	records := make(map[overlay.EndpointID]*overlay.Record, len(in.Records))
	for _, r := range in.Records {
		records[r.Endpoint] = r
	}

	for id := range f.candidates(in, redefined) {
		r := records[id]
		if r == nil {
			r = in.remoteRecord(id)
		}
		f.updateMember(in, id, r, touched)
	}
}

// candidates returns the endpoints that may have changed since the last Input.
func (f *Finder) candidates(in Input, redefined bool) map[overlay.EndpointID]bool {
	ids := map[overlay.EndpointID]bool{}
	for _, r := range slices.Concat(f.last.Records, in.Records) {
		ids[r.Endpoint] = true
	}
	overlay.ClaimChanges(f.last.Claims, in.Claims, func(before, after *overlay.Claim) {
		ids[cmp.Or(before, after).Record.Endpoint] = true
	})

	sameNodes := in.Self == f.last.Self && maps.Equal(in.Suspended, f.last.Suspended) &&
		maps.Equal(in.Impaired, f.last.Impaired) &&
		reflect.DeepEqual(in.Nodes, f.last.Nodes) // quick for the same map
	switch {
	case redefined:
		for _, c := range in.Claims {
			ids[c.Record.Endpoint] = true
		}
	case !sameNodes:
		for id := range f.members {
			ids[id] = true
		}
	}
	return ids
}

// updateMember compares an endpoint's record, which is nil if it is gone, with its last seen state.
func (f *Finder) updateMember(in Input, id overlay.EndpointID, r *overlay.Record, touched touchedServices) {
	m := f.members[id]
	if m != nil && r != nil && m.sameSelection(r) && m.equal(in.backend(r)) {
		m.record = r
		return
	}
	if m != nil {
		touched.add(m.services...)
	}

	var services []int
	if r != nil {
		services = in.servicesOf(r)
	}
	if len(services) == 0 {
		delete(f.members, id)
		delete(f.readySince, id)
		return
	}

	m = &member{Backend: in.backend(r), record: r, services: services, changedIn: f.pass}
	f.members[id] = m
	f.noteReady(m.Backend, in.Now)
	for _, i := range services {
		touched[i] = append(touched[i], m)
	}
}

// remoteRecord returns another node's record of an endpoint, or nil.
func (in Input) remoteRecord(id overlay.EndpointID) *overlay.Record {
	for _, c := range claims.Of(in.Claims, id) {
		if c.Record.Owner != in.Self {
			return &c.Record
		}
	}
	return nil
}

// sameSelection reports whether r belongs to the same services as m, and matches the same policy rules.
func (m *member) sameSelection(r *overlay.Record) bool {
	if m.record == r {
		return true
	}
	return m.record.Service == r.Service && m.record.Deleted == r.Deleted && m.record.Connections == r.Connections &&
		maps.Equal(m.record.Labels, r.Labels) &&
		slices.Equal(m.record.Tags, r.Tags) && slices.Equal(m.record.IgnoredTags, r.IgnoredTags)
}

// rebuild returns the service with the given index and its current backends.
func (f *Finder) rebuild(index int, added []*member, now time.Time) *Service {
	old := f.services[index]
	backends := make([]Backend, 0, len(old.Backends)+len(added))
	for _, b := range old.Backends {
		if m := f.members[b.Endpoint]; m != nil && m.changedIn != f.pass {
			backends = append(backends, b)
		}
	}
	for _, m := range added {
		b := m.Backend
		b.candidate.NeedsCheck = old.Health.Kind != ""
		b.candidate.CutOff = f.destinations.CutsOff(m.record, old.ServiceSpec)
		b.Rank = b.candidate.Rank()
		backends = append(backends, b)
	}
	slices.SortFunc(backends, func(a, b Backend) int {
		return strings.Compare(string(a.Endpoint), string(b.Endpoint))
	})

	activateBest(backends)
	f.stepSlowStarts(index, backends, now)

	if slices.EqualFunc(old.Backends, backends, Backend.equal) {
		return old
	}
	return &Service{Service: old.Service, Backends: backends}
}
