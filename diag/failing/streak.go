package failing

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
)

const (
	// Interval is the time between two readings.
	Interval = 10 * time.Second

	badReadings      = 3 // in succession, not counting those without attempts
	streakLifetime   = 5 * time.Minute
	maxStreaks       = 32 // for each client
	manyPorts        = 8  // more failing ports of one destination are a scan
	manyDestinations = 16 // more are a crawl or a sweep
	// standInAge is how long another destination counts as working. A sampler may rest meanwhile.
	standInAge = streakLifetime
)

// streak is a run of readings in which a client's attempts to reach a target have failed.
type streak struct {
	target
	since, last time.Time
	readings    int
	// hadWorked is as of its start. The first success after a long wait must not make an outage of that wait.
	hadWorked bool

	// Of the latest reading:
	addr                   netip.Addr // zero for lookups
	outcome                datapath.Outcome
	isDenied, isUnanswered bool
	isStalled              bool // nothing that the client sends is acknowledged
}

// advance extends, starts and ends the client's streaks.
func (w *Workload) advance(now time.Time, e evidence) {
	if w.streaks == nil {
		w.streaks, w.working = map[target]*streak{}, map[target]time.Time{}
	}

	var failed []*streak
	reached := map[destination]bool{}
	for t, tally := range e {
		switch result, addr, outcome := tally.judge(); result {
		case works:
			delete(w.streaks, t)
			reached[t.destination] = reached[t.destination] || t.port != 0
			w.noteWorking(now, t)
		case fails:
			k := w.known(t.destination)
			s := cmp.Or(w.streaks[t], &streak{target: t, since: now.Add(-Interval), hadWorked: k != nil && !k.OnlyResolved})
			s.last, s.readings, s.addr, s.outcome = now, s.readings+1, addr, outcome
			s.isDenied, s.isUnanswered = tally.lookup.IsDenied, tally.lookup.IsUnanswered
			s.isStalled = len(tally.outcomes) == 0
			failed = append(failed, s)
		}
	}

	maps.DeleteFunc(w.working, func(_ target, at time.Time) bool { return now.Sub(at) > standInAge })
	maps.DeleteFunc(w.streaks, func(t target, s *streak) bool {
		// The client has stopped asking for the name, or has corrected its port.
		hasMovedOn := s.last.Before(now) && reached[t.destination] && !w.hasPortWorked(t)
		return hasMovedOn || now.Sub(s.last) > streakLifetime
	})
	w.admit(failed)
}

func (w *Workload) noteWorking(now time.Time, t target) {
	if _, isListed := w.working[t]; isListed || len(w.working) < maxAnswers {
		w.working[t] = now
	}
}

func (w *Workload) hasPortWorked(t target) bool {
	k := w.known(t.destination)
	return k != nil && slices.Contains(k.Ports, t.port)
}

// admit adds streaks. If there are too many, those remain that matter most, and have lasted longest.
func (w *Workload) admit(failed []*streak) {
	for _, s := range failed {
		w.streaks[s.target] = s
	}
	if len(w.streaks) <= manyPorts {
		return
	}

	worth := func(s *streak) int {
		switch {
		case w.known(s.destination) == nil && w.needOf(s) >= required:
			return 1
		case w.known(s.destination) == nil:
			return 0
		case s.port == 0 || w.hasPortWorked(s.target):
			return 2
		}
		return 1
	}
	all := slices.SortedFunc(maps.Values(w.streaks), func(a, b *streak) int {
		return cmp.Or(worth(b)-worth(a), b.readings-a.readings, b.last.Compare(a.last), compareTargets(a.target, b.target))
	})

	clear(w.streaks)
	ports := map[destination]int{}
	for _, s := range all {
		// One port more than manyPorts shows the scan.
		if ports[s.destination]++; ports[s.destination] <= manyPorts+1 && len(w.streaks) < maxStreaks {
			w.streaks[s.target] = s
		}
	}
}

func compareTargets(a, b target) int {
	return cmp.Or(cmp.Compare(a.network, b.network), cmp.Compare(a.name, b.name), cmp.Compare(a.port, b.port))
}

// suspects returns the client's streaks, without those of a scan or a crawl and those that are silenced.
func (w *Workload) suspects() (all []*streak) {
	if len(w.streaks) == 0 {
		return nil
	}

	failingPorts, destinations := map[destination]int{}, map[destination]bool{}
	for t := range w.streaks {
		failingPorts[t.destination]++
		destinations[t.destination] = true
	}
	var lastOutsideSuccess time.Time
	for _, n := range w.client.Networks {
		for _, k := range w.memory.byRole[roleKey{n.Name, w.client.Role}] {
			if k.Holder != (Holder{}) {
				continue
			}
			destinations[destination{k.Network, k.Name}] = true
			if k.Last.After(lastOutsideSuccess) {
				lastOutsideSuccess = k.Last
			}
		}
	}

	for t, s := range w.streaks {
		k, need := w.known(t.destination), w.needOf(s)
		isScan := failingPorts[t.destination] > manyPorts && t.port != 0 && !w.hasPortWorked(t)
		isSweep := len(failingPorts) > manyDestinations && k == nil
		isOutside := !w.isInside(s) && !s.isDenied && need < required
		isCrawl := len(destinations) > manyDestinations && isOutside && lastOutsideSuccess.After(s.since.Add(Interval))
		if !isScan && !isSweep && !isCrawl && need != optional {
			all = append(all, s)
		}
	}
	slices.SortFunc(all, func(a, b *streak) int { return compareTargets(a.target, b.target) })
	return all
}

// needOf takes a port that has never worked, beside one that does, for a probe, unless the label names that port.
func (w *Workload) needOf(s *streak) need {
	need := w.client.needOf(s.target, s.addr, w.isInside(s))
	if need == required && w.usesOtherPort(s) {
		return unlisted
	}
	return need
}

// isInside reports whether a streak's destination is, or was, in one of heddle's networks.
func (w *Workload) isInside(s *streak) bool {
	if _, isInside := w.client.Locate(s.addr); isInside {
		return true
	}
	k := w.known(s.destination)
	return k != nil && k.Holder != Holder{} && (!s.addr.IsValid() || slices.Contains(k.Addrs, s.addr))
}

// spareOf returns a peer of a failing workload that the client reaches, as a proxy with a list of servers does.
// A shared port is weak evidence, so a required destination needs a similar name.
func (w *Workload) spareOf(s *streak, k Known) (spare Holder) {
	if k.Holder.Workload == "" || k.Holder.Service != "" {
		return Holder{}
	}

	for t, at := range w.working {
		other := w.known(t.destination)
		isPeer := other != nil && other.Holder.Workload != "" && other.Holder.Service == "" && other.Holder != k.Holder
		if !isPeer || !at.After(s.since) || w.isOutdated(t, at) {
			continue
		}
		hasSamePort := t.port != 0 && (t.port == s.port || s.port == 0 && slices.Contains(k.Ports, t.port))
		if (hasSamePort && w.needOf(s) < required || stem(t.name) == stem(s.name)) && other.Holder.Workload > spare.Workload { // always the same one
			spare = other.Holder
		}
	}
	return spare
}

// isOutdated reports whether confirmed failures outweigh a target's last success. Servers that fail together
// have each worked in the other's first reading, and the name of a dead server may still resolve.
func (w *Workload) isOutdated(t target, success time.Time) bool {
	for _, s := range w.streaks {
		if s.destination != t.destination || s.readings < badReadings {
			continue
		}
		hasLostName := s.port == 0 && !s.last.Before(success)
		if hasLostName || s.port == t.port || t.port == 0 && w.hasPortWorked(s.target) {
			return true
		}
	}
	return false
}

// doesWithout reports whether a spare serves the client in place of a destination, so that its failure is no outage.
func (w *Workload) doesWithout(s *streak) bool {
	k := w.known(s.destination)
	return k != nil && !s.isDenied && w.needOf(s) < required && w.spareOf(s, *k) != Holder{}
}

// usesOtherPort reports whether the client reaches a destination on another port than one that it has never reached.
func (w *Workload) usesOtherPort(s *streak) bool {
	if s.port == 0 || w.hasPortWorked(s.target) {
		return false
	}
	for t, at := range w.working {
		if t.destination == s.destination && t.port != 0 && at.After(s.since.Add(Interval)) {
			return true
		}
	}
	return false
}
