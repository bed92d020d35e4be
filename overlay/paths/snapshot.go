package paths

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
	"github.com/heddle-net/heddle/overlay/paths/relay"
)

// snapshot is what the loop has decided. It is never modified, and omits whatever is as assumed.
type snapshot struct {
	pair.Saved
	relays    []overlay.NodeID // that the routes and diversions need
	tunnels   map[overlay.NodeID]tunnelStatus
	dataPaths overlay.DataPaths
	watched   int
}

type tunnelStatus struct {
	path     overlay.PeerPath
	responds bool // the path is direct, and its probes are not overdue
}

// publish replaces the snapshot if it is outdated.
func (l *loop) publish() {
	last := l.current.Load()
	changed := l.routesChanged || l.tunnelsChanged || l.newDataPaths != nil
	if !changed && len(l.moved) == 0 && l.watched == last.watched {
		return
	}

	next := *last
	next.watched = l.watched
	if l.routesChanged {
		next.setRoutes(l.states)
	}
	if l.newDataPaths != nil {
		next.dataPaths, l.newDataPaths = l.newDataPaths, nil
	}
	if l.tunnelsChanged {
		next.tunnels = make(map[overlay.NodeID]tunnelStatus, len(l.tunnels))
		for id, s := range l.tunnels {
			next.tunnels[id] = tunnelStatus{path: s.TunnelStatus(), responds: s.TunnelResponds()}
		}
	}

	l.mu.Lock() // no connection may get a new epoch with an old address
	l.current.Store(&next)
	for _, id := range l.moved {
		l.endEpoch(id)
	}
	l.mu.Unlock()

	if l.routesChanged {
		l.updateRelays()
		l.gossip.RoutesChanged()
		l.unsaved.Send()
	}
	l.routesChanged, l.tunnelsChanged, l.moved = false, false, nil
}

func (s *snapshot) setRoutes(states map[overlay.NodeID]*pair.State) {
	s.Saved = pair.Saved{}
	relays := map[overlay.NodeID]bool{}
	for id, state := range states {
		putUnlessZero(&s.Routes, id, state.Route)
		putUnlessZero(&s.Hints, id, state.Hint)
		putUnlessZero(&s.Diversions, id, state.Diversion)
		relays[state.Relay], relays[state.PeerRelay] = true, true
		relays[state.Diversion.Chosen], relays[state.Diversion.Accepted] = true, true
	}

	delete(relays, "")
	s.relays = slices.Sorted(maps.Keys(relays))
}

func putUnlessZero[V comparable](m *map[overlay.NodeID]V, id overlay.NodeID, value V) {
	var zero V
	if value == zero {
		return
	}
	if *m == nil {
		*m = map[overlay.NodeID]V{}
	}
	(*m)[id] = value
}

// Pair returns this node and a peer with their route.
func (p *Paths) Pair(id overlay.NodeID) pair.Pair { return p.pairIn(p.current.Load(), id) }

func (p *Paths) pairIn(s *snapshot, id overlay.NodeID) pair.Pair {
	route := pair.Pair{Route: s.Routes[id], Diversion: s.Diversions[id], Hint: s.Hints[id], Confined: p.cfg.Confined}
	route.Self, _ = p.gossip.Published(p.cfg.Self)
	route.Peer, _ = p.gossip.Published(id)
	return route
}

// InUse returns a record with the addresses at which this node reaches its owner. It does not call gossip.
func (p *Paths) InUse(r overlay.NodeRecord) overlay.NodeRecord {
	if r.Node == p.cfg.Self && r.Private.IsValid() { // a manager connects to itself too
		r.Control = netip.AddrPortFrom(r.Private, r.Control.Port())
	}
	if route, ok := p.current.Load().Routes[r.Node]; ok {
		return pair.Pair{Peer: r, Route: route}.Record()
	}
	return r
}

// Routes returns the routes that differ from the assumed ones, for the planner.
func (p *Paths) Routes() (all map[overlay.NodeID]pair.Use) {
	s := p.current.Load()
	for id := range s.Routes {
		putUnlessZero(&all, id, p.pairIn(s, id).Use())
	}
	for id := range s.Diversions {
		putUnlessZero(&all, id, p.pairIn(s, id).Use())
	}
	return all
}

// DataPaths returns the verdicts on the data paths that are being probed.
func (p *Paths) DataPaths() overlay.DataPaths { return p.current.Load().dataPaths }

// ChosenRelays returns the members that pairs have chosen as their relays. The caller must not modify it.
func (p *Paths) ChosenRelays() []overlay.NodeID { return p.current.Load().relays }

// Watched returns the number of peers whose routes are checked from time to time.
func (p *Paths) Watched() int { return p.current.Load().watched }

// Describe returns the path to a peer for all diagnostics, or the zero value if it is direct to the
// advertise address.
func (p *Paths) Describe(peer overlay.PeerStatus) overlay.PeerPath {
	s := p.current.Load()
	route := p.pairIn(s, peer.Node)
	path := route.Describe()
	if path.Kind != "" {
		path.RTT = peer.RTT
		if peer.State == "dead" || !peer.Suspended.IsZero() {
			path.Reason, path.Loss = "no reply, directly or through the relay", 1
		}
	}

	probed := s.tunnels[peer.Node].path
	if probed.Kind == overlay.PathRelayed {
		if err := p.Tunnels.PunchingErr(); err != nil {
			probed.Reason = err.Error()
		}
	}

	if path = route.DescribeTunnel(path, probed); path.Kind == overlay.PathRelayed {
		if id, ok := p.Relay.Via(peer.Node, relay.Gossip); ok {
			path.Relay = p.name(id)
		}
	}
	return path
}
