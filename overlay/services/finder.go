package services

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// Finder incrementally computes the backends of a network's services, at a cost that grows with the
// changes. The zero value is ready to use. It is not safe for concurrent use.
type Finder struct {
	index         *Index
	members       map[overlay.EndpointID]*member
	pass          uint64     // counts the calls of Next
	hadAllRecords bool       // in the last Input
	services      []*Service // the last result

	readySince map[overlay.EndpointID]time.Time // see noteReady
	nextStep   map[int]time.Time                // of a slow start, by service index
}

// member is the last seen state of an endpoint.
type member struct {
	Backend
	record    *overlay.Record
	services  []int  // indexes of its services
	seenIn    uint64 // the last pass in which it was present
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
// pointer, so callers can detect changes by comparing pointers. The result is immutable.
func (f *Finder) Next(in Input) []*Service {
	if in.Index == nil {
		in.Index = NewIndex(in.Services)
	}

	touched := touchedServices{}
	if in.Index != f.index {
		f.reset(in)
		for i := range in.Services {
			touched.add(i)
		}
	}
	f.updateMembers(in, touched)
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

// reset switches to a new list of services, reusing the results for unchanged ones.
func (f *Finder) reset(in Input) {
	readySince := map[overlay.EndpointID]time.Time{}
	for _, r := range in.Records {
		if since, ok := f.readySince[r.Endpoint]; ok {
			readySince[r.Endpoint] = since
		}
	}
	f.readySince = readySince
	f.nextStep = map[int]time.Time{}
	f.index = in.Index
	f.members = map[overlay.EndpointID]*member{}

	previous := make(map[overlay.ServiceID]*Service, len(f.services))
	for _, s := range f.services {
		previous[s.ID] = s
	}
	f.services = make([]*Service, len(in.Services))
	for i, s := range in.Services {
		if old := previous[s.ID]; old != nil && old.Updated == s.Updated {
			f.services[i] = old
		} else {
			f.services[i] = &Service{Service: s}
		}
	}
}

// updateMembers compares all records with the known members, and adds the affected services to
// touched.
func (f *Finder) updateMembers(in Input, touched touchedServices) {
	f.pass++
	present := 0
	for _, r := range in.Records {
		m := f.members[r.Endpoint]
		b := in.backend(r)
		if m != nil && m.equal(b) && m.sameSelection(r) {
			m.record = r
		} else {
			if m != nil {
				touched.add(m.services...)
			}
			m = &member{Backend: b, record: r, services: in.servicesOf(r), changedIn: f.pass}
			f.members[r.Endpoint] = m
			f.noteReady(b, in.Now)
			for _, i := range m.services {
				touched[i] = append(touched[i], m)
			}
		}

		if m.seenIn != f.pass {
			m.seenIn = f.pass
			present++
		}
	}

	if present != len(f.members) {
		f.removeAbsentMembers(touched)
	}
}

// removeAbsentMembers forgets the members that this pass has not seen, and adds their services to
// touched.
func (f *Finder) removeAbsentMembers(touched touchedServices) {
	for id, m := range f.members {
		if m.seenIn != f.pass {
			touched.add(m.services...)
			delete(f.members, id)
			delete(f.readySince, id)
		}
	}
}

// sameSelection reports whether r belongs to the same services as m.
func (m *member) sameSelection(r *overlay.Record) bool {
	if m.record == r {
		return true
	}
	return m.record.Service == r.Service && m.record.Deleted == r.Deleted &&
		maps.Equal(m.record.Labels, r.Labels)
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
		backends = append(backends, m.Backend)
	}
	slices.SortFunc(backends, func(a, b Backend) int {
		return strings.Compare(string(a.Endpoint), string(b.Endpoint))
	})

	// Backends on suspended nodes are the last resort: they may be healthy, and this node may be
	// the one that is partitioned.
	useLastResort := !slices.ContainsFunc(backends, func(b Backend) bool { return b.Reason == "" })
	for i := range backends {
		b := &backends[i]
		b.Active = b.Reason == "" || useLastResort && b.Reason == Suspended
	}
	f.stepSlowStarts(index, backends, now)

	if slices.EqualFunc(old.Backends, backends, Backend.equal) {
		return old
	}
	return &Service{Service: old.Service, Backends: backends}
}
