package failing

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay/observed"
)

// stalledRetransmits is the number of retransmissions, over three seconds at least, after which an open
// connection counts as stalled.
const stalledRetransmits = 4

// target is a port of a destination. Port 0 stands for its lookups.
type target struct {
	destination
	port uint16
}

// tally counts the attempts to reach a target in one reading.
type tally struct {
	byAddr   map[netip.Addr]*addrTally // a lookup has the zero address
	outcomes map[datapath.Outcome]int  // of the failures
	lookup   observed.Lookups
}

type addrTally struct {
	good, bad int
	// Of the sockets: those that have just received data, those that show no fault, and those that do.
	busy, sound, stalled int
}

// evidence is what one reading shows of a client's destinations.
type evidence map[target]*tally

func (e evidence) at(t target, addr netip.Addr) (*tally, *addrTally) {
	if e[t] == nil {
		e[t] = &tally{byAddr: map[netip.Addr]*addrTally{}, outcomes: map[datapath.Outcome]int{}}
	}
	if e[t].byAddr[addr] == nil {
		e[t].byAddr[addr] = &addrTally{}
	}
	return e[t], e[t].byAddr[addr]
}

// gather sorts a reading by its targets.
func (w *Workload) gather(r Reading) evidence {
	e, named := evidence{}, map[netip.Addr]destination{}
	at := func(to netip.AddrPort) (*tally, *addrTally) {
		d, isNamed := named[to.Addr()]
		if !isNamed {
			place, _ := w.client.Locate(to.Addr())
			d = w.destinationAt(to.Addr(), place)
			named[to.Addr()] = d
		}
		return e.at(target{d, to.Port()}, to.Addr())
	}

	for _, a := range r.Attempts {
		t, addr := at(a.To)
		if a.Outcome == datapath.Connected {
			addr.good += a.Count
			continue
		}
		addr.bad += a.Count
		t.outcomes[a.Outcome] += a.Count
	}

	for _, s := range r.Sockets {
		if !s.IsInbound {
			t, addr := at(s.Peer)
			t.addSocket(addr, s)
		}
	}

	for _, l := range r.Lookups {
		d, counts := w.failedName(l, r.Lookups)
		if !counts || l.Answered+l.Failed == 0 {
			continue
		}
		t, addr := e.at(target{destination: d}, netip.Addr{})
		addr.good, addr.bad, t.lookup = addr.good+l.Answered, addr.bad+l.Failed, l
		t.outcomes[datapath.Unresolved] += l.Failed
	}
	return e
}

func (t *tally) addSocket(addr *addrTally, s datapath.TCPSocket) {
	switch {
	case s.State == datapath.Connecting && s.Retransmits > 0:
		addr.bad++
		t.outcomes[datapath.Unanswered]++
	case s.State != datapath.Open:
	case s.Retransmits >= stalledRetransmits:
		addr.stalled++
	case s.SinceReceived < Interval:
		addr.busy++
		addr.sound++
	default:
		addr.sound++
	}
}

// result is what a reading says about a target.
type result int

const (
	untried result = iota
	works
	fails
)

// judge reports that a target fails if three quarters of the attempts at each of its addresses do. Clients
// try the other addresses, and the other family. A stalled connection counts only if it has no sound one beside it.
func (t *tally) judge() (_ result, addr netip.Addr, outcome datapath.Outcome) {
	outcomes := slices.Sorted(maps.Keys(t.outcomes))
	outcome = datapath.Slow
	if len(outcomes) > 0 {
		outcome = slices.MaxFunc(outcomes, func(a, b datapath.Outcome) int { return cmp.Compare(t.outcomes[a], t.outcomes[b]) })
	}

	worst := 0
	for _, ip := range slices.SortedFunc(maps.Keys(t.byAddr), netip.Addr.Compare) {
		a := t.byAddr[ip]
		good := a.good
		if outcome != datapath.Slow { // a slow connection receives data too
			good += a.busy
		}
		isSound := a.sound > 0 && a.bad == 0
		if isSound || good > 0 && a.bad < 3*good {
			return works, ip, datapath.Connected
		}

		if a.bad+a.stalled > worst {
			worst, addr = a.bad+a.stalled, ip
		}
	}

	if worst == 0 {
		return untried, addr, ""
	}
	return fails, addr, outcome
}
