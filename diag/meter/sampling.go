//go:build linux

package meter

import (
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/traffic"
)

const (
	// sampleInterval also limits how long a sampler keeps a removed workload's namespace alive.
	sampleInterval = 2 * time.Second
	// samplingTimeout is how long sampling continues after a reading. A dashboard reads more often.
	samplingTimeout = 30 * time.Second
	maxSamplers     = 500 // each may hold 256 KiB of the kernel's memory
)

// sampling counts the edges of the local endpoints. It runs only while readings are requested
// (docs/dev/decisions/0087).
type sampling struct {
	kernel Kernel

	mu        sync.Mutex
	lastRead  time.Time
	endpoints map[overlay.EndpointID]*sampledEndpoint
	probers   int  // the number of diagnostics in progress
	probed    bool // the samplers may hold probes
}

type sampledEndpoint struct {
	*edgeTable
	link    link
	sampler hostinfo.Sampler // nil if none is open
}

// link is the interface that carries an endpoint's traffic.
type link struct {
	ns   datapath.NS
	name string
}

// linkOf returns an endpoint's link, and reports whether it has one.
func linkOf(e overlay.Endpoint) (link, bool) {
	if e.VM {
		e.Namespace = "" // its tap is on the host
	}
	return link{datapath.NS{Path: e.Namespace}, e.Interface}, e.Interface != "" && e.State == overlay.EndpointReady
}

// read fills in a reading's edges, and starts or prolongs the sampling.
func (s *sampling) read(r *traffic.Reading, endpoints []overlay.Endpoint, open map[overlay.EndpointID][]connection) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.lastRead = r.At
	s.sample(endpoints, r.At)
	for id, e := range s.endpoints {
		e.setConnections(open[id], r.At)
		r.Edges = e.appendTo(r.Edges, id, r.At)
		if e.sampler != nil {
			r.Sampled = append(r.Sampled, id)
		}
	}
	r.Edges = mostRecent(r.Edges)
	slices.Sort(r.Sampled)
}

// tick takes a sample between readings, or stops if there has been none for a while. It reports
// whether the sampling continues.
func (s *sampling) tick(endpoints []overlay.Endpoint, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	isWanted := now.Sub(s.lastRead) < samplingTimeout
	if !isWanted {
		endpoints = nil
	}
	s.sample(endpoints, now)
	return isWanted
}

// sample drains the samplers of the given endpoints, opens those that are missing, and closes all
// others. The caller holds s.mu.
func (s *sampling) sample(endpoints []overlay.Endpoint, now time.Time) {
	var obsolete []hostinfo.Sampler
	previous := s.endpoints
	s.endpoints = map[overlay.EndpointID]*sampledEndpoint{}
	for _, e := range endpoints {
		l, ok := linkOf(e)
		if !ok {
			continue
		}
		if old := previous[e.ID]; old != nil && old.link == l {
			s.endpoints[e.ID] = old
			delete(previous, e.ID)
			continue
		}
		s.endpoints[e.ID] = &sampledEndpoint{edgeTable: newEdgeTable(e), link: l}
	}
	for _, e := range previous {
		if e.sampler != nil {
			obsolete = append(obsolete, e.sampler)
		}
	}

	inUse := 0
	for _, e := range s.endpoints {
		e.expire(now)
		if e.sampler == nil {
			continue
		}
		packets, missed, err := e.sampler.Drain()
		if err != nil { // the link was down or was recreated
			obsolete = append(obsolete, e.sampler)
			e.sampler = nil
			continue
		}
		e.addPackets(packets, missed, s.probed, now)
		inUse++
	}
	s.probed = s.probers > 0

	for _, e := range s.endpoints {
		if e.sampler == nil && inUse < maxSamplers {
			e.sampler, _ = s.kernel.SampleFlows(e.link.ns, e.link.name) // the next sample tries again
			inUse++
		}
	}
	if len(obsolete) > 0 {
		go closeAll(obsolete) // too slow for a reading to wait
	}
}

func closeAll(samplers []hostinfo.Sampler) {
	for _, s := range samplers {
		_ = s.Close()
	}
}

// IgnoreProbes keeps the packets that `heddle doctor` or `heddle trace` sends from workloads from
// adding edges, until done is called.
func (m *Meter) IgnoreProbes() (done func()) {
	s := &m.sampling
	s.mu.Lock()
	defer s.mu.Unlock()
	s.probers++
	s.probed = true

	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.probers--
	}
}
