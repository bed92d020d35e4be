package problems

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay/problem"
)

// SettleTime is how long a workload may take to start or to be replaced before that is a problem.
const SettleTime = 20 * time.Second

// maxPerCode limits a node's list, and so the replies that a manager collects.
const maxPerCode = 1000

// Found is what all of a node's sources report at one moment.
type Found struct {
	// Released holds what the JSON field Problems of `heddle status` has always had. Scripts gate on that
	// field, so every new kind belongs in Added.
	Released, Added []problem.Problem
	// IsPartial is set if the reading was interrupted, so that a missing problem may still exist.
	IsPartial bool
}

// View is a node's list at one moment.
type View struct {
	Problems []problem.Problem // the worst first; never nil
	Lines    []string          // Found.Released
	Raw      []problem.Problem // all that was found, also if it is brief or a symptom
	// Suspected is a problem only if other nodes find it too; see Confirmed.
	Suspected []problem.Problem
	Silenced  []problem.Problem // what the other fields omit
}

// List remembers when each problem began. The zero value is ready to use, and it is safe for concurrent use.
type List struct {
	mu    sync.Mutex
	since map[identity]time.Time
}

// identity omits the text, which may have changing numbers.
type identity struct {
	code    problem.Code
	subject problem.Subject
}

// Update replaces the problems of the named node. Those that are not found any more are cleared.
func (l *List) Update(now time.Time, node string, found Found, silences Silences) View {
	var view View
	for i, p := range slices.Concat(found.Released, found.Added, silences.invalid) {
		if p.Subject.Kind == problem.KindWorkload {
			p.Subject.Node = cmp.Or(p.Subject.Node, node)
		}
		if silences.covers(p) {
			view.Silenced = append(view.Silenced, p)
			continue
		}
		view.Raw = append(view.Raw, p)
		if i < len(found.Released) {
			view.Lines = append(view.Lines, p.Line())
		}
	}

	raw, effects := withoutSilencedEffects(node, view.Raw, view.Silenced)
	view.Raw, view.Silenced = raw, append(view.Silenced, effects...)

	view.Problems = []problem.Problem{}
	count := map[problem.Code]int{}
	for _, e := range merge([]problem.NodeReport{{Node: node, Problems: l.complete(now, view.Raw, found.IsPartial)}}) {
		switch count[e.Code]++; {
		case count[e.Code] > maxPerCode:
		case e.Witnesses > 1:
			view.Suspected = append(view.Suspected, e.Problem)
		default:
			view.Problems = append(view.Problems, e.Problem)
		}
	}
	return view
}

// complete fills in what the sources have left out, and omits what may be a replacement or a restart.
func (l *List) complete(now time.Time, raw []problem.Problem, isPartial bool) (all []problem.Problem) {
	l.mu.Lock()
	defer l.mu.Unlock()

	earlier := l.since
	l.since = map[identity]time.Time{}
	if isPartial {
		maps.Copy(l.since, earlier)
	}
	for _, p := range raw {
		kind, _ := KindOf(p.Code)
		id := identity{p.Code, p.Subject}
		l.since[id] = cmp.Or(earlier[id], now)
		p.Severity, p.Remedy = cmp.Or(p.Severity, kind.Severity), cmp.Or(p.Remedy, kind.Remedy)
		p.Since = cmp.Or(p.Since, l.since[id])

		mayBeReplacement := p.Code == problem.ServiceDown || p.Code == problem.LastResort || p.Code == problem.EngineStopped
		if !mayBeReplacement || now.Sub(p.Since) >= SettleTime {
			all = append(all, p)
		}
	}
	return all
}
