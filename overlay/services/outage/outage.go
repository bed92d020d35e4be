// Package outage decides what becomes of the connections to backends that have failed. It does no I/O.
package outage

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

// recently is how long after its path was silent a backend that disappears still counts as a victim
// of that outage. A host that has rebooted answers probes before it reports its losses.
const recently = time.Minute

// Input is a node's view of one network.
type Input struct {
	Services []*services.Service // sorted by ID
	Self     overlay.NodeID
	Now      time.Time

	Path    func(overlay.NodeID) overlay.DataPath
	Removed func(overlay.NodeID) bool
	InUse   func(netip.Addr) bool // an endpoint has the address
}

// Backend is a failed backend.
type Backend struct {
	datapath.FailedBackend
	Endpoint overlay.EndpointID
	Workload string
	Node     overlay.NodeID
	Service  string // the first that it has failed in
	Gone     bool   // its endpoint no longer exists
}

// Equal reports whether two backends need the same treatment.
func (b Backend) Equal(o Backend) bool {
	return b.Endpoint == o.Endpoint && b.Gone == o.Gone && b.FailedBackend.Equal(o.FailedBackend)
}

// Plan is what to do about a network's failed backends.
type Plan struct {
	// Services still has the backends that are Gone, so that their conntrack entries stay until their
	// clients have been reset.
	Services []*services.Service
	Release  []Backend        // new connections must not follow old ones to these
	Reset    []Backend        // their connections end
	Watched  []overlay.NodeID // their paths must be probed even without traffic
	Due      time.Time        // when the plan changes by itself; zero if it does not
}

// Tracker follows the backends of one network. The zero value is ready to use.
type Tracker struct {
	services []*services.Service
	peers    map[overlay.NodeID]peer
	gone     map[overlay.ServiceID][]services.Backend
}

// peer is the history of the path to a watched node.
type peer struct {
	silent      bool
	silentUntil time.Time
}

// Next returns the plan for a new view.
func (t *Tracker) Next(in Input) Plan {
	t.findGone(in)
	t.watchPeers(in)
	t.services = in.Services

	p := Plan{Services: in.Services, Watched: slices.Sorted(maps.Keys(t.peers))}
	if len(t.gone) > 0 {
		p.Services = slices.Clone(in.Services)
	}
	release, reset := backends{}, backends{}
	for i, s := range in.Services {
		for j := range s.Backends {
			b := &s.Backends[j]
			if !b.Active && (b.Unreachable() || in.Path(b.Node).Impaired() || b.Reason == services.Unhealthy) {
				release.add(s, b).Silent = in.Path(b.Node).State == overlay.DataPathSilent
			}
			if t.isDue(&p, in, s, b.Node) {
				reset.add(s, b)
			}
		}

		if gone := t.gone[s.ID]; len(gone) > 0 {
			p.Services[i] = s.WithRemoved(gone)
			for _, b := range gone {
				reset.add(s, &b).Gone = true
			}
		}
	}

	reset.spareOthers(in.Services)
	p.Release, p.Reset = release.sorted(), reset.sorted()
	return p
}

// Done records that the connections of the backends have been reset.
func (t *Tracker) Done(reset []Backend) {
	done := map[overlay.EndpointID]bool{}
	for _, b := range reset {
		done[b.Endpoint] = b.Gone
	}
	for id, gone := range t.gone {
		t.gone[id] = slices.DeleteFunc(gone, func(b services.Backend) bool { return done[b.Endpoint] })
	}
}

// isDue reports whether a service's connections to a node end now. Otherwise, it notes in p when they will.
func (t *Tracker) isDue(p *Plan, in Input, s *services.Service, node overlay.NodeID) bool {
	if s.Policy.CloseAfter == 0 || !t.peers[node].silent {
		return false
	}

	due := in.Path(node).Since.Add(s.Policy.CloseAfter)
	if !in.Now.Before(due) {
		return true
	}
	if p.Due.IsZero() || due.Before(p.Due) {
		p.Due = due
	}
	return false
}

// watchPeers updates the nodes that have a backend of a service with CloseAfter.
func (t *Tracker) watchPeers(in Input) {
	peers := map[overlay.NodeID]peer{}
	for _, s := range in.Services {
		if s.Policy.CloseAfter == 0 {
			continue
		}
		for _, b := range s.Backends {
			if _, done := peers[b.Node]; done || b.Node == in.Self {
				continue
			}

			p := t.peers[b.Node]
			if p.silent {
				p.silentUntil = in.Now
			}
			p.silent = in.Path(b.Node).State == overlay.DataPathSilent
			peers[b.Node] = p
		}
	}
	t.peers = peers
}

// findGone updates the backends that have disappeared when they could not tell their clients.
func (t *Tracker) findGone(in Input) {
	all := map[overlay.ServiceID][]services.Backend{}
	earlier := t.services
	for _, s := range in.Services {
		for len(earlier) > 0 && earlier[0].ID < s.ID {
			earlier = earlier[1:]
		}

		gone := t.gone[s.ID]
		if len(earlier) > 0 && earlier[0].ID == s.ID && earlier[0] != s {
			for _, b := range earlier[0].Backends {
				if t.wasCutOff(in, s, b.Node) && !hasBackend(s, b.Endpoint) {
					gone = append(gone, b)
				}
			}
		}

		// It may only have left the service, or migrated with its connections.
		gone = slices.DeleteFunc(gone, func(b services.Backend) bool { return slices.ContainsFunc(b.IPs, in.InUse) })
		if len(gone) > 0 {
			all[s.ID] = gone
		}
	}
	t.gone = all
}

func (t *Tracker) wasCutOff(in Input, s *services.Service, node overlay.NodeID) bool {
	if in.Removed(node) {
		return true
	}
	p := t.peers[node]
	return s.Policy.CloseAfter != 0 && (p.silent || in.Now.Sub(p.silentUntil) < recently)
}

func hasBackend(s *services.Service, id overlay.EndpointID) bool {
	_, found := slices.BinarySearchFunc(s.Backends, id, func(b services.Backend, id overlay.EndpointID) int {
		return cmp.Compare(b.Endpoint, id)
	})
	return found
}

// backends collects failed backends, each with the services that it has failed in.
type backends map[overlay.EndpointID]*failure

type failure struct {
	Backend
	in []*services.Service
}

func (all backends) add(s *services.Service, b *services.Backend) *Backend {
	f := all[b.Endpoint]
	if f == nil {
		f = &failure{Backend: Backend{Endpoint: b.Endpoint, Workload: b.Workload, Node: b.Node, Service: s.Name}}
		f.IPs = b.IPs
		all[b.Endpoint] = f
	}
	f.in = append(f.in, s)
	return &f.Backend
}

// spareOthers spares the ports that only a backend's other services use, since those have their own setting.
func (all backends) spareOthers(every []*services.Service) {
	if len(all) == 0 {
		return
	}
	for _, s := range every {
		for _, b := range s.Backends {
			if f := all[b.Endpoint]; f != nil && !slices.Contains(f.in, s) {
				f.Spared = append(f.Spared, targets(s)...)
			}
		}
	}

	for _, f := range all {
		for _, s := range f.in {
			own := targets(s)
			f.Spared = slices.DeleteFunc(f.Spared, func(port uint16) bool {
				_, isOwn := slices.BinarySearch(own, port)
				return isOwn
			})
		}
	}
}

// targets returns the ports on which a service's backends accept connections, sorted.
func targets(s *services.Service) (ports []uint16) {
	for _, p := range s.Ports {
		if p.Proto != "udp" {
			ports = append(ports, p.Target)
		}
	}
	for _, p := range s.Follow() {
		for i := 0; i < p.Size() && p.Proto != "udp"; i++ {
			ports = append(ports, p.Target+uint16(i))
		}
	}
	slices.Sort(ports)
	return ports
}

func (all backends) sorted() (list []Backend) {
	for _, id := range slices.Sorted(maps.Keys(all)) {
		list = append(list, all[id].Backend)
	}
	return list
}
