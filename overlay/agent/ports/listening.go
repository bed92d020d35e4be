package ports

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
)

const (
	PollInterval = time.Second      // between calls to Update
	HoldTime     = 10 * time.Second // lets a restarting process keep its ports
)

// Listening tracks the ports that host processes listen on. A port is active from the second time
// it is seen, because UDP clients bind ports briefly, until HoldTime after the last time.
type Listening map[datapath.Port]*portState

type portState struct {
	active   bool
	lastSeen time.Time
}

// Widened returns a listener on 0.0.0.0 as one on all addresses. A service yields such a port in
// both families, so that the host's name does not lead to two different servers.
func Widened(p datapath.Port) datapath.Port {
	if p.At.IsUnspecified() {
		p.At = netip.Addr{}
	}
	return p
}

// Update records the currently bound ports, and returns those that became active or inactive. If
// immediate is set, new ports are active at once.
func (l Listening) Update(
	now time.Time, bound []datapath.Port, immediate bool,
) (changed []datapath.Port) {
	for _, p := range bound {
		p = Widened(p)
		state := l[p]
		switch {
		case state == nil:
			state = &portState{active: immediate}
			l[p] = state
		case !state.active && state.lastSeen != now:
			state.active = true
			changed = append(changed, p)
		}
		state.lastSeen = now
	}

	for p, state := range l {
		withinHoldTime := state.active && now.Sub(state.lastSeen) < HoldTime
		if state.lastSeen == now || withinHoldTime {
			continue
		}
		delete(l, p)
		if state.active {
			changed = append(changed, p)
		}
	}
	return changed
}

// Ports returns the active ports, sorted.
func (l Listening) Ports() (all []datapath.Port) {
	for p, state := range l {
		if state.active {
			all = append(all, p)
		}
	}

	slices.SortFunc(all, func(a, b datapath.Port) int {
		return cmp.Or(cmp.Compare(a.Port, b.Port), cmp.Compare(a.Proto, b.Proto), a.At.Compare(b.At))
	})
	return all
}
