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
			w.answers[addr] = answer{w.resolved(l.Name, addr), now}
		}
	}

	maps.DeleteFunc(w.answers, func(_ netip.Addr, a answer) bool {
		isSurplus := len(w.answers) > maxAnswers && a.at.Before(now)
		return isSurplus || now.Sub(a.at) > answerLifetime
	})
}

// resolved returns the destination that a name with an address stands for. A new outside one belongs to the
// network of the default route.
func (w *Workload) resolved(name string, addr netip.Addr) destination {
	if place, isInside := w.client.Locate(addr); isInside {
		return destination{place.Network, strings.TrimSuffix(name, "."+strings.ToLower(place.Network))}
	}
	for _, d := range w.client.readings(name) {
		if k := w.known(d); k != nil && slices.Contains(k.Addrs, addr) {
			return d
		}
	}
	return destination{w.client.Networks[0].Name, name}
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

// noteOrphans reports whether a workload has left the address at which the client last reached it, and the
// client has not asked for its name since. A proxy that gives up on that address within a second moves no counter.
func (w *Workload) noteOrphans() (hasNew bool) {
	earlier := w.orphans
	w.orphans = nil
	for _, n := range w.client.Networks {
		for _, k := range w.memory.byRole[roleKey{n.Name, w.client.Role}] {
			if k.Holder.Workload == "" || k.Holder.Service != "" || len(k.Addrs) == 0 {
				continue
			}
			addr := k.Addrs[0]
			if place, _ := w.client.Locate(addr); place.Name == "" && !w.hasJustAsked(k.Name) {
				w.orphans, hasNew = append(w.orphans, addr), hasNew || !slices.Contains(earlier, addr)
			}
		}
	}
	return hasNew
}

func (w *Workload) hasJustAsked(name string) bool {
	return slices.ContainsFunc(w.signs.Lookups, func(l observed.Lookups) bool { return l.Name == name })
}

// failedName returns the destination of a failed lookup, and whether that lookup counts. Programs try many
// names that have never existed, so only a required one counts although it has never resolved.
func (w *Workload) failedName(l observed.Lookups, all []observed.Lookups) (_ destination, counts bool) {
	readings := w.client.readings(l.Name)
	wasInside := func(d destination) bool { return w.known(d) != nil && w.known(d).Holder != Holder{} }
	for _, n := range w.client.Requiring {
		// As the client left that network, the name may have seemed to lead outside from its others.
		former := destination{n.Name, strings.TrimSuffix(l.Name, "."+strings.ToLower(n.Name))}
		if wasInside(former) && n.requires(former.name) && !slices.ContainsFunc(readings, wasInside) {
			readings = []destination{former}
		}
	}

	i := slices.IndexFunc(readings, func(d destination) bool { return w.known(d) != nil })
	if i < 0 {
		i = slices.IndexFunc(readings, func(d destination) bool { return w.client.network(d.network).requires(d.name) })
	}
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
