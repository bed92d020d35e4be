// Package outage decides what becomes of the connections with workloads that have failed or left. They end on
// proof, or after the time that the user has set for silence. The package does no I/O.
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

// recently is how long after its path was silent a workload that disappears still counts as a victim
// of that outage. A host that has rebooted answers probes before it reports its losses.
const recently = time.Minute

// Input is a node's view of one network.
type Input struct {
	Services   []*services.Service // sorted by ID
	Claims     []*overlay.Claim    // of all nodes, including this one
	CloseAfter time.Duration       // of the network
	Self       overlay.NodeID
	Now        time.Time

	Path        func(overlay.NodeID) overlay.DataPath
	Removed     func(overlay.NodeID) bool
	Boot        func(overlay.NodeID) string               // "" if it is unknown
	Connections func(*overlay.Record) overlay.Connections // according to the endpoint's tombstone
}

func (in Input) closeAfter(s *services.Service) time.Duration {
	return cmp.Or(s.Policy.CloseAfter, in.CloseAfter)
}

// Backend is a failed workload.
type Backend struct {
	datapath.FailedBackend
	Endpoint overlay.EndpointID
	Workload string
	Node     overlay.NodeID
	Service  string // the first that it has failed in, if any
}

// Equal reports whether two backends need the same treatment.
func (b Backend) Equal(o Backend) bool {
	return b.Endpoint == o.Endpoint && b.FailedBackend.Equal(o.FailedBackend)
}

// Plan is what to do about a network's failed workloads.
type Plan struct {
	// Services still has the backends of earlier plans' Ended, until Done. Their clients then get a reset
	// instead of an abort, and are counted.
	Services  []*services.Service
	Release   []Backend        // new connections must not follow old ones to these
	Reset     []Backend        // they have been silent for too long
	Ended     []Ended          // each is in only one plan
	Migrating []netip.Addr     // of virtual machines that may be on their way to another node
	Watched   []overlay.NodeID // their paths must be probed even without traffic
	Due       time.Time        // when the plan changes by itself; zero if it does not
}

// Tracker follows the workloads of one network. The zero value is ready to use.
type Tracker struct {
	departures departures
	services   []*services.Service
	peers      map[overlay.NodeID]peer
	gone       map[overlay.ServiceID][]services.Backend
}

// peer is the history of the path to a watched node.
type peer struct {
	silent      bool
	silentUntil time.Time
}

// Next returns the plan for a new view.
func (t *Tracker) Next(in Input) Plan {
	p := Plan{Services: in.Services}
	p.Ended = t.departures.next(in, func(r *overlay.Record) bool { return t.wasCutOff(in, r) })
	p.Migrating = t.departures.migrating(in)
	t.holdGone(in, p.Ended)
	t.watchPeers(in)
	t.services, p.Watched = in.Services, slices.Sorted(maps.Keys(t.peers))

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
			if t.isDue(&p, in, in.closeAfter(s), b.Node) {
				reset.add(s, b)
			}
		}
		if gone := t.gone[s.ID]; len(gone) > 0 {
			p.Services[i] = s.WithRemoved(gone)
		}
	}

	reset.spareOthers(in.Services)
	t.addSilentWorkloads(&p, in, reset)
	p.Release, p.Reset = release.sorted(), reset.sorted()
	return p
}

// Done records that the connections of the workloads have been reset. It reports whether that changes the plan.
func (t *Tracker) Done(ended []Ended) (changed bool) {
	done := map[overlay.EndpointID]bool{}
	for _, e := range ended {
		done[e.Endpoint] = true
	}
	for id, gone := range t.gone {
		t.gone[id] = slices.DeleteFunc(gone, func(b services.Backend) bool { return done[b.Endpoint] })
		changed = changed || len(t.gone[id]) < len(gone)
	}
	return changed
}

// isDue reports whether the connections with a node end now. Otherwise, it notes in p when they will.
func (t *Tracker) isDue(p *Plan, in Input, closeAfter time.Duration, node overlay.NodeID) bool {
	if closeAfter == 0 || !t.peers[node].silent {
		return false
	}

	due := in.Path(node).Since.Add(closeAfter)
	if !in.Now.Before(due) {
		return true
	}
	if p.Due.IsZero() || due.Before(p.Due) {
		p.Due = due
	}
	return false
}

// addSilentWorkloads applies the network's time to the workloads that are no service's backends.
func (t *Tracker) addSilentWorkloads(p *Plan, in Input, reset backends) {
	due := map[overlay.NodeID]bool{}
	for id := range t.peers {
		if t.isDue(p, in, in.CloseAfter, id) {
			due[id] = true
		}
	}
	if len(due) == 0 {
		return
	}

	isBackend := map[overlay.EndpointID]bool{}
	for _, s := range in.Services {
		for _, b := range s.Backends {
			isBackend[b.Endpoint] = true
		}
	}
	for _, c := range in.Claims {
		if r := &c.Record; due[r.Owner] && !isBackend[r.Endpoint] {
			reset[r.Endpoint] = &failure{Backend: backendOf(r)}
		}
	}
}

// watchPeers updates the nodes that have a workload with a time for silence.
func (t *Tracker) watchPeers(in Input) {
	peers := map[overlay.NodeID]peer{}
	watch := func(id overlay.NodeID) {
		if _, done := peers[id]; done || id == in.Self {
			return
		}
		p := t.peers[id]
		if p.silent {
			p.silentUntil = in.Now
		}
		p.silent = in.Path(id).State == overlay.DataPathSilent
		peers[id] = p
	}

	for _, s := range in.Services {
		for i := 0; i < len(s.Backends) && s.Policy.CloseAfter != 0; i++ {
			watch(s.Backends[i].Node)
		}
	}
	if in.CloseAfter != 0 {
		for id := range t.departures.owners {
			watch(id)
		}
	}
	t.peers = peers
}

// wasCutOff reports whether a workload with a time for silence has left when it could not tell anyone.
func (t *Tracker) wasCutOff(in Input, r *overlay.Record) bool {
	p := t.peers[r.Owner]
	if !p.silent && in.Now.Sub(p.silentUntil) >= recently || r.VM {
		return false
	}
	return in.CloseAfter != 0 || slices.ContainsFunc(t.services, func(s *services.Service) bool {
		_, isBackend := backendIn(s, r.Endpoint)
		return isBackend && s.Policy.CloseAfter != 0
	})
}

// holdGone keeps the backends among the ended workloads in their services, and notes those services.
func (t *Tracker) holdGone(in Input, ended []Ended) {
	if len(ended)+len(t.gone) == 0 {
		return
	}
	for i := range ended {
		for _, s := range t.services {
			b, isBackend := backendIn(s, ended[i].Endpoint)
			if isBackend && ended[i].IsProven {
				ended[i].Service = cmp.Or(ended[i].Service, s.Name)
				t.hold(s.ID, b)
			}
		}
	}

	inUse := InUse(in.Claims, in.Removed)
	for id, gone := range t.gone {
		t.gone[id] = slices.DeleteFunc(gone, func(b services.Backend) bool { return slices.ContainsFunc(b.IPs, inUse) })
		if len(t.gone[id]) == 0 {
			delete(t.gone, id)
		}
	}
}

func (t *Tracker) hold(id overlay.ServiceID, b services.Backend) {
	if t.gone == nil {
		t.gone = map[overlay.ServiceID][]services.Backend{}
	}
	t.gone[id] = append(t.gone[id], b)
}

// InUse returns a function that reports whether a member of the cluster has an endpoint with an address.
func InUse(claims []*overlay.Claim, isRemoved func(overlay.NodeID) bool) func(netip.Addr) bool {
	owners := map[netip.Addr]overlay.NodeID{}
	for _, c := range claims {
		for _, ip := range c.Record.IPs {
			owners[ip] = c.Record.Owner
		}
	}
	return func(ip netip.Addr) bool { return owners[ip] != "" && !isRemoved(owners[ip]) }
}

func backendIn(s *services.Service, id overlay.EndpointID) (b services.Backend, found bool) {
	i, found := slices.BinarySearchFunc(s.Backends, id, func(b services.Backend, id overlay.EndpointID) int {
		return cmp.Compare(b.Endpoint, id)
	})
	if found {
		b = s.Backends[i]
	}
	return b, found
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
