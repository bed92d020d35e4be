package ports

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
)

const (
	ListenEvery = time.Second      // between two looks
	ListenRest  = 10 * time.Second // a program that is started anew still has its ports
)

// Listening is what programs of this host listen at. A port counts from its second look on, since
// clients of UDP have some for a moment, and for a while after the last.
type Listening map[datapath.Port]*sighting

type sighting struct {
	counts bool
	last   time.Time
}

// Widened returns a listener on 0.0.0.0 as one on all addresses. A service yields such a port in
// both families, so that the host's name does not lead to two different servers.
func Widened(p datapath.Port) datapath.Port {
	if p.At.IsUnspecified() {
		p.At = netip.Addr{}
	}
	return p
}

// Look takes in what is bound now, and says which ports count since, and which do no more. At the
// first look all do.
func (l Listening) Look(
	now time.Time, bound []datapath.Port, first bool,
) (changed []datapath.Port) {
	for _, p := range bound {
		p = Widened(p)
		s := l[p]
		switch {
		case s == nil:
			s = &sighting{counts: first}
			l[p] = s
		case !s.counts && s.last != now:
			s.counts = true
			changed = append(changed, p)
		}
		s.last = now
	}
	for p, s := range l {
		if s.last == now || s.counts && now.Sub(s.last) < ListenRest {
			continue
		}
		delete(l, p)
		if s.counts {
			changed = append(changed, p)
		}
	}
	return changed
}

// Ports are those that count, in one order.
func (l Listening) Ports() (all []datapath.Port) {
	for p, s := range l {
		if s.counts {
			all = append(all, p)
		}
	}
	slices.SortFunc(all, func(a, b datapath.Port) int {
		return cmp.Or(cmp.Compare(a.Port, b.Port), cmp.Compare(a.Proto, b.Proto),
			a.At.Compare(b.At))
	})
	return all
}
