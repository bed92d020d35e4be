package failing

import (
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay/observed"
)

// learnNames remembers the names that the client has resolved. isCalm is set if nothing has failed, and
// isClean if it also has connections, which must then work.
func (w *Workload) learnNames(now time.Time, r Reading, isCalm, isClean bool) {
	learn := func(l observed.Lookups, hasWorked bool) {
		for _, addr := range l.Addrs[:min(len(l.Addrs), maxRecent)] {
			place, _ := w.client.Locate(addr)
			if hasWorked || place.Name != "" {
				w.learn(now, w.resolved(l.Name, addr), success{addr: addr, place: place, onlyResolved: !hasWorked})
			}
		}
	}

	for _, l := range w.unproven {
		learn(l, isCalm)
	}
	w.unproven = nil

	isConnecting := func(s datapath.TCPSocket) bool { return s.State == datapath.Connecting }
	mayBeConnecting := !r.IsListed || slices.ContainsFunc(r.Sockets, isConnecting)
	for _, l := range r.Lookups {
		isUnproven := isClean && mayBeConnecting && w.isNew(l)
		if isUnproven {
			w.unproven = append(w.unproven, l)
		}
		learn(l, isClean && !isUnproven)
	}
}

// learnPeers remembers the destinations that have completed a handshake.
func (w *Workload) learnPeers(now time.Time, r Reading) {
	reached := map[netip.AddrPort]bool{}
	for _, a := range r.Attempts {
		if a.Outcome == datapath.Connected {
			reached[a.To] = true
		}
	}
	for _, s := range r.Sockets {
		if !s.IsInbound && s.State != datapath.Connecting {
			reached[s.Peer] = true
		}
	}

	for to := range reached {
		place, _ := w.client.Locate(to.Addr())
		d := w.destinationAt(to.Addr(), place)

		// The socket may be older than the address's present holder.
		if w.streaks[target{d, to.Port()}] != nil || w.troubles().any() && !r.IsSampled {
			place.Generation = 0
		}
		w.learn(now, d, success{addr: to.Addr(), port: to.Port(), place: place})
	}
}

// learn records a success. It is up to a round old, so another workload may have got the address meanwhile.
func (w *Workload) learn(now time.Time, d destination, s success) {
	mayBeOther := s.place.Holder.Workload != "" && len(s.place.Services) == 0 && w.known(d) != nil
	if mayBeOther && !slices.Contains(w.client.addrsOf(d), s.addr) {
		s.place = Place{Network: s.place.Network}
	}
	w.memory.learn(now, w.client.Role, d, s)
}
