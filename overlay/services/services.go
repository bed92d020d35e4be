// Package services finds which endpoints stand behind which service, and which of them get new
// connections.
//
// It is pure. Names, service addresses and published ports all follow what it finds.
package services

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// Input is what a node knows of one network.
type Input struct {
	Services  []overlay.Service
	Index     *Index            // of Services, and the same as long as they are; nil: it is made
	Records   []*overlay.Record // of the live endpoints, each once, this node's own included
	Nodes     map[overlay.NodeID]overlay.Node
	Suspended map[overlay.NodeID]time.Time // nodes that are taken for dead, and since when
	Self      overlay.NodeID
	// Now is zero while Records may lack some: what is found then is not new, and has no slow start
	Now time.Time
}

// Service is a service and what stands behind it. It is never changed once it was found.
type Service struct {
	overlay.Service
	Backends []Backend // sorted by endpoint ID
}

// Backend is an endpoint behind a service.
type Backend struct {
	Endpoint overlay.EndpointID
	Workload string
	Node     overlay.NodeID
	IPs      []netip.Addr

	Used   bool      // names lead to it, and new connections
	Out    Reason    // why it is out of rotation; "" where it is not
	Detail string    // what its node says of it
	Since  time.Time // of Out or, in rotation, of its health; zero where nobody says

	local, inZone bool // it is on this node, or in its zone
	stepsLeft     int  // of its slow start
}

// Reason is why a backend is out of rotation.
type Reason string

const (
	Starting  Reason = "starting"  // its probes have not succeeded yet
	Unhealthy Reason = "unhealthy" // its probes fail
	Leaving   Reason = "leaving"   // it is being detached; connections that stand go on
	Draining  Reason = "draining"  // its node is; connections that stand go on
	Suspended Reason = "suspended" // its node is taken for dead
)

// Keeps says whether connections that stand are left alone.
func (b Backend) Keeps() bool { return b.Used || b.Out == Leaving || b.Out == Draining }

// Finder finds what stands behind the services of a network again and again, at a cost that grows
// with what has changed. The zero value knows of none. One goroutine uses it.
type Finder struct {
	index   *Index
	members map[overlay.EndpointID]*member
	round   uint64
	settled bool // the last Input had all records
	found   []*Service
	ready   map[overlay.EndpointID]time.Time // see noteReady
	due     map[int]time.Time                // the next step of a slow start, by service's place
}

// member is an endpoint as it was seen last.
type member struct {
	Backend
	record *overlay.Record
	of     []int  // places of the services that it is behind
	seen   uint64 // the round in which it was there, and that in which it has changed
	new    uint64
}

// Next says what stands behind each service, in their order. What is as before is answered
// by the same pointer, so that whoever compares pointers finds what has changed. The answer
// is never changed.
func (j *Finder) Next(in Input) []*Service {
	if in.Index == nil {
		in.Index = NewIndex(in.Services)
	}
	// places of services, with the endpoints that are new behind them
	touched := map[int][]*member{}
	if in.Index != j.index {
		j.begin(in)
		for i := range in.Services {
			touched[i] = nil
		}
	}
	j.review(in, touched)
	j.settled = !in.Now.IsZero()
	for i, due := range j.due {
		if _, is := touched[i]; !is && (in.Now.IsZero() || !in.Now.Before(due)) {
			touched[i] = nil
		}
	}
	now := j.found
	for i, come := range touched {
		s := j.find(i, come, in.Now)
		if s == j.found[i] {
			continue
		}
		if &now[0] == &j.found[0] {
			now = slices.Clone(now)
		}
		now[i] = s
	}
	j.found = now
	return now
}

// begin takes over other services, with what stood behind them.
func (j *Finder) begin(in Input) {
	old := make(map[overlay.ServiceID]*Service, len(j.found))
	for _, s := range j.found {
		old[s.ID] = s
	}
	ready := map[overlay.EndpointID]time.Time{}
	for _, r := range in.Records {
		if since, is := j.ready[r.Endpoint]; is {
			ready[r.Endpoint] = since
		}
	}
	j.ready, j.due = ready, map[int]time.Time{}
	j.index, j.members, j.found = in.Index, map[overlay.EndpointID]*member{}, make([]*Service,
		len(in.Services))
	for i, s := range in.Services {
		if j.found[i] = old[s.ID]; j.found[i] == nil || j.found[i].Updated != s.Updated {
			j.found[i] = &Service{Service: s}
		}
	}
}

// review looks at all endpoints for what has changed, and adds the services that it concerns.
func (j *Finder) review(in Input, touched map[int][]*member) {
	j.round++
	touch := func(m *member) {
		for _, i := range m.of {
			if _, is := touched[i]; !is {
				touched[i] = nil
			}
		}
	}
	there := 0
	for _, r := range in.Records {
		m, b := j.members[r.Endpoint], in.backend(r)
		if m != nil && m.equal(b) && m.selectedLike(r) {
			m.record = r
		} else {
			if m != nil {
				touch(m)
			}
			m = &member{Backend: b, record: r, of: in.behind(r), new: j.round}
			j.members[r.Endpoint] = m
			j.noteReady(b, in.Now)
			for _, i := range m.of {
				touched[i] = append(touched[i], m)
			}
		}
		if m.seen != j.round {
			m.seen = j.round
			there++
		}
	}
	if there == len(j.members) {
		return
	}
	for id, m := range j.members {
		if m.seen != j.round {
			touch(m)
			delete(j.members, id)
			delete(j.ready, id)
		}
	}
}

// selectedLike says whether a record is behind the same services.
func (m *member) selectedLike(r *overlay.Record) bool {
	return m.record == r || m.record.Service == r.Service && m.record.Deleted == r.Deleted &&
		maps.Equal(m.record.Labels, r.Labels)
}

// find is the service at a place, with what stands behind it now.
func (j *Finder) find(place int, come []*member, now time.Time) *Service {
	was := j.found[place]
	of := make([]Backend, 0, len(was.Backends)+len(come))
	for _, b := range was.Backends {
		if m := j.members[b.Endpoint]; m != nil && m.new != j.round {
			of = append(of, b)
		}
	}
	for _, m := range come {
		of = append(of, m.Backend)
	}
	slices.SortFunc(of,
		func(a, b Backend) int { return strings.Compare(string(a.Endpoint), string(b.Endpoint)) })
	// Where there are no others those on suspended nodes are used: they may be well, and this node
	// the one that is cut off.
	resort := !slices.ContainsFunc(of, func(b Backend) bool { return b.Out == "" })
	for i := range of {
		of[i].Used = of[i].Out == "" || resort && of[i].Out == Suspended
	}
	j.stepSlowStarts(place, of, now)
	if slices.EqualFunc(was.Backends, of, Backend.equal) {
		return was
	}
	return &Service{was.Service, of}
}

// Index finds services by what endpoints say. It serves as long as the services are the same.
type Index struct {
	byName  map[string][]int // places in the list
	byLabel map[[2]string][]int
}

// NewIndex makes the index of a list.
func NewIndex(all []overlay.Service) *Index {
	x := &Index{map[string][]int{}, map[[2]string][]int{}}
	for i, s := range all {
		x.byName[s.Name] = append(x.byName[s.Name], i)
		// one of its labels finds it, the others are looked at then
		if keys := slices.Sorted(maps.Keys(s.Selector)); len(keys) > 0 {
			k := [2]string{keys[0], s.Selector[keys[0]]}
			x.byLabel[k] = append(x.byLabel[k], i)
		}
	}
	return x
}

// behind are the places of the services that an endpoint is behind.
func (in Input) behind(r *overlay.Record) (of []int) {
	if r.Deleted || len(r.IPs) == 0 {
		return nil
	}
	of = slices.Clone(in.Index.byName[r.Service])
	if len(in.Index.byLabel) == 0 {
		return of
	}
	for k, v := range r.Labels {
		for _, i := range in.Index.byLabel[[2]string{k, v}] {
			if s := &in.Services[i]; r.Service != s.Name && (len(s.Selector) == 1 || s.Selects(r)) {
				of = append(of, i)
			}
		}
	}
	return of
}

// backend is an endpoint behind a service, and why it is out of rotation.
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
		b.Out = Leaving
	case known && node.Availability == overlay.Drain:
		b.Out = Draining
	case state == overlay.HealthUnhealthy:
		b.Out = Unhealthy
	case state == overlay.HealthStarting:
		b.Out = Starting
	case suspended:
		b.Out, b.Since = Suspended, since
	}
	b.Used = b.Out == ""
	return b
}

func (b Backend) equal(o Backend) bool {
	return b.Endpoint == o.Endpoint && b.Workload == o.Workload && b.Node == o.Node &&
		b.Used == o.Used && b.Out == o.Out &&
		b.inZone == o.inZone && b.stepsLeft == o.stepsLeft &&
		b.Detail == o.Detail && b.Since.Equal(o.Since) && slices.Equal(b.IPs, o.IPs)
}
