package failing

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/diag/problems"
	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay/problem"
)

// verdict is a failure that is reported.
type verdict struct {
	target
	Explanation
	severity problem.Severity
	since    time.Time
	last     time.Time
	clients  []problem.Subject
	optional []string // of its network

	isGone, mayBeIntended bool
}

func (t target) String() string {
	switch {
	case t.port == 0:
		return t.name
	case strings.Contains(t.name, ":"):
		return fmt.Sprintf("[%s]:%d", t.name, t.port)
	}
	return fmt.Sprintf("%s:%d", t.name, t.port)
}

// Problems returns one problem for each failing destination of a node's workloads. Destinations that lack
// the same route share one.
func (d *Detector) Problems(now time.Time, node string) (all []problem.Problem) {
	verdicts := d.verdicts(now, node)
	slices.SortStableFunc(verdicts, func(a, b verdict) int {
		return cmp.Or(problems.CompareSeverity(a.severity, b.severity), b.last.Compare(a.last), compareTargets(a.target, b.target))
	})

	byDestination := map[destination][]verdict{}
	for _, v := range verdicts {
		byDestination[v.destination] = append(byDestination[v.destination], v)
	}

	type key struct {
		subject problem.Subject
		reason  string
	}
	index := map[key]int{}
	for _, v := range verdicts {
		p := v.problem(byDestination[v.destination])
		k := key{subject: p.Subject}
		if v.Cause == problem.CauseNoRoute {
			k.reason = v.Reason
		}

		i, isListed := index[k]
		if !isListed {
			index[k], all = len(all), append(all, p)
			continue
		}
		all[i].Impact = problems.JoinImpacts(all[i].Impact, p.Impact)
		if p.Since.Before(all[i].Since) {
			all[i].Since = p.Since
		}
	}

	for i := range all {
		all[i] = problems.WithClients(all[i])
	}
	return all
}

func (d *Detector) verdicts(now time.Time, node string) (all []verdict) {
	for _, f := range d.failures(now) {
		e, isExplained := d.explained[f.topic()]
		if !isExplained || len(e.Silenced) > 0 {
			continue
		}

		facts := f.facts(now, e.Cause)
		if since := d.failedSince[f.place.Generation]; !since.IsZero() && now.Sub(since) > startGrace {
			facts.hasNewHolder = false
		}
		v := verdict{
			target: f.target, Explanation: e.Explanation, severity: facts.severity(), since: f.since, last: f.last,
			clients:  []problem.Subject{problem.WorkloadOn(f.of.client.Name, node)},
			optional: f.of.client.network(f.network).Optional,
			isGone:   e.Cause == problem.CauseNoHolder && f.known.Holder.Workload != "" && f.known.Holder.Service == "",
		}
		v.mayBeIntended = facts.mayBeIntended()
		if facts.isStarting() {
			v.Reason, v.Remedy = v.Reason+"; it may still be starting", "wait for a minute, or read its log"
		}
		if v.severity != "" {
			all = append(all, v)
		}
	}

	for _, w := range d.workloads {
		if w.server.hang == nil || w.presence.isGone() {
			continue
		}
		if v, isReported := w.server.hang.verdict(w.client, node); isReported {
			all = append(all, v)
		}
	}
	return all
}

func (f failure) facts(now time.Time, cause problem.Cause) facts {
	return facts{
		outcome: f.outcome, cause: cause, age: now.Sub(f.since), need: f.of.needOf(f.streak), isStalled: f.isStalled,
		hasWorked:    f.hadWorked && !f.of.usesOtherPort(f.streak),
		hasNewHolder: f.place.Generation != 0 && !slices.Contains(f.known.Generations, f.place.Generation),
		hasStandIn:   f.spare != Holder{},
	}
}

// problem also gets all verdicts on the same destination.
func (v verdict) problem(all []verdict) problem.Problem {
	failure := problem.Failure{
		Network: v.network, Destination: v.name, Cause: v.Cause, Severity: v.severity,
		Clients: v.clients, Holders: v.Holders, IsGone: v.isGone,
	}
	if v.port != 0 {
		failure.Ports = []uint16{v.port}
	}

	p := problem.Problem{
		Code: problem.ConnectionsFailing, Severity: v.severity, Subject: problem.Destination(v.network, v.name), Since: v.since,
		Remedy: v.remedy(all), Impact: problems.JoinImpacts(&problem.Impact{Reason: v.Reason, Failures: []problem.Failure{failure}}, nil),
	}
	if v.Cause == problem.CauseNoRoute {
		p.Subject = problem.Subject{}
	}
	return p
}

// remedy also offers the label for the failing ports alone, so that it hides no other port's outage. The command
// replaces the label, so it repeats the other entries.
func (v verdict) remedy(all []verdict) string {
	remedy := v.Remedy
	if remedy == "" {
		remedy = shell.Sprintf("run `heddle trace %s %s`", v.clients[0].Name, v.name)
	}
	if !v.mayBeIntended {
		return remedy
	}

	var added []string
	for _, other := range all {
		if other.mayBeIntended {
			added = append(added, other.target.String())
		}
	}
	if slices.Sort(added); added[0] == v.name { // its lookups fail
		added = added[:1]
	}

	label := problem.LabelOptional + "=" + strings.Join(slices.Concat(v.optional, slices.Compact(added)), ",")
	return remedy + shell.Sprintf("; to silence this destination, run `heddle network update %s --label %s`", v.network, label)
}
