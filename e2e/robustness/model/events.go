package model

import (
	"math/rand/v2"
	"slices"
)

// event is something that a user does, or that goes wrong.
type event struct {
	name   string
	weight int // how often it is drawn
	needs  Features
	// takes lists the keys of its arguments. "new" is the name of a workload that it creates.
	takes []string
	// value draws the argument of that name.
	value func(*rand.Rand) string
	// then lists the events that users tend to do next with the same objects.
	then []string

	duringFault bool // it can happen while a host is impaired
	withRelease bool // it can happen before the upgrade, because the release handles it correctly

	allowed func(*Cluster, Step) bool // nil means always
	// interrupt, if set, changes the state to the one in the middle of the event.
	interrupt func(*Cluster, Step)
	apply     func(*Cluster, Step) // nil means that nothing may change
}

var events = slices.Concat(workloadEvents, deploymentEvents, bridgeEvents, settingEvents, hostEvents, failoverEvents, outageEvents, sharedHostEvents)

// Events returns the names of all events.
func Events() []string {
	var all []string
	for _, e := range events {
		all = append(all, e.name)
	}
	return all
}

func eventNamed(name string) (event, bool) {
	i := slices.IndexFunc(events, func(e event) bool { return e.name == name })
	if i < 0 {
		return event{}, false
	}
	return events[i], true
}

func oneOf(values ...string) func(*rand.Rand) string {
	return func(r *rand.Rand) string { return pick(r, values...) }
}

// Allows reports whether a step makes sense in this state, so that its commands must succeed.
func (c *Cluster) Allows(s Step) bool {
	e, ok := eventNamed(s.Event)
	if !ok || !c.isTimeFor(e) {
		return false
	}

	_, hasWorkload := c.Workloads[s.Name]
	isBadName := slices.Contains(e.takes, "name") && !hasWorkload || slices.Contains(e.takes, "new") && hasWorkload
	_, hasHost := c.Hosts[s.Host]
	isBadHost := slices.Contains(e.takes, "host") && !hasHost
	isBadNetwork := slices.Contains(e.takes, "network") && !c.Exists(s.Network)
	if isBadName || isBadHost || isBadNetwork {
		return false
	}
	return e.allowed == nil || e.allowed(c, s)
}

// isTimeFor reports whether an event can happen in this state, given the right arguments.
func (c *Cluster) isTimeFor(e event) bool {
	if c.FullDisk != "" && !slices.Contains(onFullDisk, e.name) {
		return false
	}
	return c.Features.Has(e.needs...) && (e.duringFault || len(c.Impaired()) == 0) && (e.withRelease || c.Upgraded())
}

// Apply returns the states in the middle of an allowed step and after it.
func (c *Cluster) Apply(s Step) (during, after *Cluster) {
	e, _ := eventNamed(s.Event)
	during, after = c.clone(), c.clone()
	if e.interrupt != nil {
		e.interrupt(during, s)
	}
	if e.apply != nil {
		for _, name := range Nodes {
			edit(after.Hosts, name, func(h *Host) { h.changedSinceLoss = h.lostRecords })
		}
		e.apply(after, s)
	}
	after.startStranded()

	if len(after.Impaired()) == 0 {
		after.beforeFault = nil
	} else if after.beforeFault == nil {
		after.beforeFault = c.clone()
	}
	return during, after
}
