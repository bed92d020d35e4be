package failing

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay/observed"
)

const (
	maxAnswers     = 256 // addresses for each client
	answerLifetime = 10 * time.Minute
)

// answer is the name that a client has last resolved to an address.
type answer struct {
	destination
	at time.Time
}

// noteAnswers records the addresses that the client has been given.
func (w *Workload) noteAnswers(now time.Time, lookups []observed.Lookups) {
	if w.answers == nil {
		w.answers = map[netip.Addr]answer{}
	}
	for _, l := range lookups {
		for _, addr := range l.Addrs {
			w.answers[addr] = answer{w.client.resolved(l.Name, addr), now}
		}
	}

	maps.DeleteFunc(w.answers, func(_ netip.Addr, a answer) bool {
		isSurplus := len(w.answers) > maxAnswers && a.at.Before(now)
		return isSurplus || now.Sub(a.at) > answerLifetime
	})
}

// destinationAt names an address. What the client has asked for comes before the present holder, who may
// be another.
func (w *Workload) destinationAt(addr netip.Addr, place Place) destination {
	if a, isAnswer := w.answers[addr]; isAnswer {
		return a.destination
	}

	// The socket balancer has replaced the virtual IP with a backend's address.
	for _, service := range place.Services {
		if d := (destination{place.Network, service}); w.known(d) != nil {
			return d
		}
	}

	var latest *Known
	for _, n := range w.client.Networks {
		for _, k := range w.memory.byRole[roleKey{n.Name, w.client.Role}] {
			if slices.Contains(k.Addrs, addr) && (latest == nil || k.Last.After(latest.Last)) {
				latest = k
			}
		}
	}

	switch {
	case latest != nil:
		return destination{latest.Network, latest.Name}
	case place.Name != "":
		return destination{place.Network, place.Name}
	}
	return destination{w.client.network(place.Network).Name, addr.String()}
}

func (w *Workload) known(d destination) *Known { return w.memory.find(w.client.Role, d) }

// failedName returns the destination of a failed lookup, and whether that lookup counts. Programs try many
// names that have never existed.
func (w *Workload) failedName(l observed.Lookups, all []observed.Lookups) (_ destination, counts bool) {
	readings := w.client.readings(l.Name)
	i := slices.IndexFunc(readings, func(d destination) bool { return w.known(d) != nil })
	if i < 0 && (!l.IsDenied || !strings.Contains(l.Name, ".")) {
		return destination{}, false
	}

	// A search appends each of its domains to the name, until one has an answer.
	isStepOfSearch := slices.ContainsFunc(all, func(other observed.Lookups) bool {
		isLonger, isShorter := strings.HasPrefix(other.Name, l.Name+"."), strings.HasPrefix(l.Name, other.Name+".")
		return (isLonger || isShorter) && other.Answered > 0 || isShorter && i < 0
	})
	return readings[max(i, 0)], !isStepOfSearch
}

// stem returns what numbered peers, such as app1 and app2, have in common.
func stem(name string) string {
	return strings.Map(func(r rune) rune {
		if '0' <= r && r <= '9' {
			return -1
		}
		return r
	}, name)
}
