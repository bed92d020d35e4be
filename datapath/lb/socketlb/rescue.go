package socketlb

import (
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
)

const (
	// waitingInterval is how soon a move ends after its socket has connected or closed. Until then, it would
	// also apply to the next socket with the same ends.
	waitingInterval = 250 * time.Millisecond
	// movedInterval is how soon a namespace loses its rules after its last moved connection has ended.
	movedInterval = time.Minute
)

// rescue is the work in a namespace that has, or may need, moved connections.
type rescue struct {
	due      time.Time
	silent   []netip.Addr // the backends to leave, until a listing after repeatAt finds no socket to move
	repeatAt time.Time
	waiting  datapath.Moves
	hasRules bool
}

// Rescue has ContinueRescues move a namespace's unanswered connection attempts from the silent backends to
// active ones. Set must have stopped using the backends.
func (s *Sockets) Rescue(silent map[datapath.NS][]netip.Addr) error {
	if s.tables == nil || len(silent) == 0 {
		return nil
	}
	err := s.collectMarks()

	now := time.Now()
	for ns, addrs := range silent {
		c, isClient := s.clients[ns]
		if !isClient {
			continue
		}
		// A second listing finds the sockets that had chosen a backend, but had not yet sent their SYN.
		h, repeatAt := s.histories[c.cookie], now.Add(waitingInterval)
		due := now
		if !h.hasReached(addrs) {
			if h.listed {
				continue
			}
			due = repeatAt // only a lost mark can hide a socket, so the other namespaces go first
		}

		if s.rescues[ns] == nil {
			s.rescues[ns] = &rescue{}
		}
		r := s.rescues[ns]
		r.due, r.repeatAt, r.silent = due, repeatAt, slices.Concat(r.silent, addrs)
	}
	return err
}

func (h *history) hasReached(addrs []netip.Addr) bool {
	for t := range h.reached {
		if slices.Contains(addrs, t.Backend.Addr()) {
			return true
		}
	}
	return false
}

// ContinueRescues works on the namespace that is most overdue. It returns when to call it again, or zero.
func (s *Sockets) ContinueRescues() (next time.Time, err error) {
	if ns, r := s.nextRescue(); r != nil && !time.Now().Before(r.due) {
		err = s.continueRescue(ns, r)
		if f := datapath.FaultOf(err); f == datapath.NoNamespace || f == datapath.Replaced {
			r.hasRules, err = false, nil
		}
		if !r.hasRules && len(r.silent) == 0 {
			delete(s.rescues, ns)
		}
	}
	if _, r := s.nextRescue(); r != nil {
		next = r.due
	}
	return next, err
}

func (s *Sockets) nextRescue() (ns datapath.NS, first *rescue) {
	for at, r := range s.rescues {
		if first == nil || r.due.Before(first.due) {
			ns, first = at, r
		}
	}
	return ns, first
}

func (s *Sockets) continueRescue(ns datapath.NS, r *rescue) (err error) {
	begin := time.Now()
	defer func() {
		r.due = time.Now().Add(waitingInterval)
		if err != nil || len(r.waiting) == 0 && !begin.Before(r.repeatAt) {
			r.due, r.silent = time.Now().Add(movedInterval), nil
		}
	}()

	var sockets []datapath.StoredSocket
	c, isClient := s.clients[ns]
	if isClient && len(r.silent)+len(r.waiting) > 0 {
		err = s.kernel.CloseConnections(ns, s.tables.peers.FD(), func(socket datapath.StoredSocket) bool {
			sockets = append(sockets, socket)
			return false
		})
	}
	if err != nil || !r.hasRules && !slices.ContainsFunc(sockets, func(s datapath.StoredSocket) bool { return s.Waiting }) {
		return err
	}
	moved, err := s.kernel.Moved(ns)
	if err != nil {
		return err
	}

	r.waiting = planMoves(sockets, s.vipsOf(c), r.silent, merged(r.waiting, moved), rand.IntN)
	for _, socket := range sockets {
		if backend, moves := r.waiting[socket.Ends]; moves { // the programs have left no mark for it
			s.histories[c.cookie].reached[datapath.Target{Frontend: decodeFrontend(socket.Value), Backend: backend}] = true
		}
	}
	if r.hasRules || len(r.waiting) > 0 {
		r.hasRules, err = s.kernel.SetMoves(ns, r.waiting, moved)
	}
	return err
}

// planMoves returns a backend for each balanced socket that waits for a silent one, or has been moved and
// still waits. earlier has the previous choices. pick returns a number below its argument.
func planMoves(
	sockets []datapath.StoredSocket, vipAt map[netip.Addr]*datapath.VIP, silent []netip.Addr,
	earlier datapath.Moves, pick func(int) int,
) datapath.Moves {
	taken := make(map[datapath.Ends]bool, len(sockets))
	for _, socket := range sockets {
		taken[socket.Ends] = true
	}

	moves := datapath.Moves{}
	for _, socket := range sockets {
		chosen, wasMoved := earlier[socket.Ends]
		if !socket.Waiting || socket.Value == nil || !wasMoved && !slices.Contains(silent, socket.To.Addr()) {
			continue
		}

		f := decodeFrontend(socket.Value)
		active := activeBackends(vipAt[f.Addr], f)
		if !wasMoved && slices.Contains(active, socket.To) {
			continue // it is back, or a last resort
		}
		// Sockets to different peers share source ports. If conntrack has not seen the other one yet, the
		// backend would take the SYN for a segment of that connection, and the client would reset it.
		active = slices.DeleteFunc(active, func(b netip.AddrPort) bool { return taken[datapath.Ends{From: socket.From, To: b}] })

		switch {
		case slices.Contains(active, chosen) || wasMoved && len(active) == 0:
			moves[socket.Ends] = chosen
		case len(active) > 0:
			moves[socket.Ends] = active[pick(len(active))]
		}
	}
	return moves
}

// activeBackends returns the destinations among which the programs choose for a frontend. v may be nil.
func activeBackends(v *datapath.VIP, f datapath.Frontend) []netip.AddrPort {
	if p, ok := v.PortFor(f); ok {
		return p.BackendsFor(f)
	}
	anyPort, _ := v.PortFor(datapath.Frontend{Addr: f.Addr, Proto: f.Proto})
	backends := anyPort.BackendsFor(f)
	for i, b := range backends {
		backends[i] = netip.AddrPortFrom(b.Addr(), f.Port)
	}
	return backends
}

// merged returns the moves of both lists. Those of top take precedence.
func merged(top, bottom datapath.Moves) datapath.Moves {
	all := datapath.Moves{}
	maps.Copy(all, bottom)
	maps.Copy(all, top)
	return all
}

// movesIn returns the backends of a namespace's sockets that do not talk to their peers.
func (s *Sockets) movesIn(ns datapath.NS) (datapath.Moves, error) {
	r := s.rescues[ns]
	if r == nil || !r.hasRules {
		return nil, nil
	}
	moved, err := s.kernel.Moved(ns)
	return merged(r.waiting, moved), err
}

// setRescues adopts the rules that an earlier daemon has left, and removes those of unlisted namespaces.
func (s *Sockets) setRescues(all []datapath.Balancer) {
	if s.rescues == nil {
		s.rescues = map[datapath.NS]*rescue{}
		for _, b := range all {
			if s.kernel.HasMoves(b.NS) {
				s.rescues[b.NS] = &rescue{due: time.Now(), hasRules: true}
			}
		}
	}

	for ns := range s.rescues {
		// After a failure, ContinueRescues still removes the rules when their connections have ended.
		if !slices.ContainsFunc(all, func(b datapath.Balancer) bool { return b.NS == ns }) && s.endRescue(ns) == nil {
			delete(s.rescues, ns)
		}
	}
}

// endRescue removes a namespace's rules. It first closes the moved connections, which would hang without them.
func (s *Sockets) endRescue(ns datapath.NS) error {
	moves, err := s.movesIn(ns)
	if err == nil && len(moves) > 0 && s.tables != nil {
		err = s.kernel.CloseConnections(ns, s.tables.peers.FD(), func(socket datapath.StoredSocket) bool {
			return socket.Value != nil && moves[socket.Ends].IsValid()
		})
	}
	if err != nil {
		return err
	}
	return s.kernel.RemoveMoves(ns)
}
