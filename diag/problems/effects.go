package problems

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// Limits of an impact, which every node's reply may carry.
const (
	maxFailures = 32
	maxSubjects = 64
)

// explainer is a code that accounts for failing connections to its subject, if they have one of the causes.
type explainer struct {
	code   problem.Code
	causes []problem.Cause
}

var (
	unexplained = []problem.Cause{problem.CauseHolderDown, problem.CauseUnknown}
	absent      = append([]problem.Cause{problem.CauseNoHolder}, unexplained...)
	broken      = append([]problem.Cause{problem.CauseNotListening}, absent...)
)

// explainers has the deepest causes first.
var explainers = []explainer{
	{problem.NodeUnreachable, absent},
	{problem.PortBlocked, unexplained},
	{problem.EngineStopped, absent},
	{problem.RestartLoop, broken},
	{problem.StartFailed, absent},
	{problem.NetworkDropped, absent},
	{problem.OutsideNetwork, absent},
	{problem.UnknownService, absent},
	{problem.NamespaceLost, absent},
	{problem.AddressUnleased, absent},
	{problem.NotListening, []problem.Cause{problem.CauseNotListening}},
	{problem.PolicyExcludesNode, []problem.Cause{problem.CauseDenied}},
	{problem.PathImpaired, unexplained},
	{problem.ServiceDown, absent},
	{problem.LastResort, absent},
	{problem.Unhealthy, []problem.Cause{problem.CauseHolderDown, problem.CauseNotListening}},
}

// indexCauses returns the position of each entry, under the subject by which other nodes know it.
func indexCauses(all []Entry) map[identity]int {
	index := map[identity]int{}
	for i, e := range all {
		if e.Sender.Node != "" {
			index[identity{e.Code, problem.Node(e.Sender.Node)}] = i
		}
		if e.Subject != (problem.Subject{}) {
			index[identity{e.Code, e.Subject}] = i
			continue
		}
		for _, node := range e.Nodes {
			index[identity{e.Code, problem.Node(node)}] = i
		}
	}
	return index
}

// explanationOf returns the position of the deepest cause of a failure.
func explanationOf(f problem.Failure, index map[identity]int) (_ int, found bool) {
	for _, x := range explainers {
		for _, holder := range f.Holders {
			if i, isListed := index[identity{x.code, holder}]; isListed && slices.Contains(x.causes, f.Cause) {
				return i, true
			}
		}
	}
	return 0, false
}

// blameCauses gives each failure to the entry that causes it, and drops the effect's own.
func blameCauses(all []Entry) []Entry {
	if !slices.ContainsFunc(all, func(e Entry) bool { return e.Impact != nil }) {
		return all
	}

	index, blamed := indexCauses(all), slices.Clone(all)
	isExplained := make([]bool, len(all))
	for i, e := range all {
		blamed[i].Problem = WithClients(blamed[i].Problem) // several nodes' clients may have been joined
		isExplained[i] = e.Impact != nil && (e.Code == problem.ConnectionsFailing || e.Code == problem.PathImpaired)
		for _, f := range e.Failures() {
			if j, found := explanationOf(f, index); found && j != i {
				blamed[j].Problem = withEffect(blamed[j].Problem, e.Severity, f)
			} else {
				isExplained[i] = false
			}
		}
	}

	var kept []Entry
	for i, e := range blamed {
		if !isExplained[i] {
			kept = append(kept, e)
		}
	}
	return kept
}

// withEffect adds failures to their cause. An effect raises the severity, and never lowers it.
func withEffect(cause problem.Problem, severity problem.Severity, failures ...problem.Failure) problem.Problem {
	if CompareSeverity(severity, cause.Severity) < 0 {
		cause.Severity = severity
	}
	if len(failures) > 0 {
		cause.Impact = JoinImpacts(cmp.Or(cause.Impact, &problem.Impact{Reason: cause.Text}), &problem.Impact{Failures: failures})
	}
	return WithClients(cause)
}

// withoutSilencedEffects removes the effects whose cause is silenced on a node.
func withoutSilencedEffects(node string, all, silenced []problem.Problem) (kept, effects []problem.Problem) {
	causes := make([]Entry, len(silenced))
	for i, p := range silenced {
		causes[i] = Entry{Problem: p, Nodes: []string{node}}
	}
	index := indexCauses(causes)

	isUnexplained := func(f problem.Failure) bool {
		_, found := explanationOf(f, index)
		return !found
	}
	for _, p := range all {
		if p.Impact == nil || slices.ContainsFunc(p.Failures(), isUnexplained) {
			kept = append(kept, p)
		} else {
			effects = append(effects, p)
		}
	}
	return kept, effects
}

// JoinImpacts returns the failures of two impacts, of which either may be nil. The first one's reason and
// causes prevail.
func JoinImpacts(a, b *problem.Impact) *problem.Impact {
	if a == nil && b == nil {
		return nil
	}

	joined := &problem.Impact{Reason: cmp.Or(a, b).Reason}
	for _, f := range slices.Concat(problem.Problem{Impact: a}.Failures(), problem.Problem{Impact: b}.Failures()) {
		i := slices.IndexFunc(joined.Failures, func(other problem.Failure) bool {
			return other.Network == f.Network && other.Destination == f.Destination
		})
		if i < 0 {
			i, joined.Failures = len(joined.Failures), append(joined.Failures, f)
		}

		into := &joined.Failures[i]
		into.Clients, into.Holders = union(into.Clients, f.Clients, compareSubjects), union(into.Holders, f.Holders, compareSubjects)
		into.Ports = union(into.Ports, f.Ports, cmp.Compare)
		if into.Severity == "" || f.Severity != "" && CompareSeverity(f.Severity, into.Severity) < 0 {
			into.Severity = f.Severity
		}
	}

	slices.SortFunc(joined.Failures, func(a, b problem.Failure) int {
		return cmp.Or(cmp.Compare(a.Network, b.Network), cmp.Compare(a.Destination, b.Destination))
	})
	joined.Failures = joined.Failures[:min(len(joined.Failures), maxFailures)]
	return joined
}

func union[T comparable](a, b []T, compare func(T, T) int) []T {
	all := slices.Concat(a, b)
	slices.SortFunc(all, compare)
	all = slices.Compact(all)
	return all[:min(len(all), maxSubjects)]
}

func compareSubjects(a, b problem.Subject) int {
	return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name), cmp.Compare(a.Node, b.Node), cmp.Compare(a.Network, b.Network))
}

// WithClients returns p with a text that names the connections in its impact, if it has one.
func WithClients(p problem.Problem) problem.Problem {
	if p.Impact == nil {
		return p
	}

	var clients, destinations, networks []string
	for _, f := range p.Failures() {
		for _, c := range f.Clients {
			clients = append(clients, c.Name+" on "+c.Node)
		}
		destinations, networks = append(destinations, describeDestination(f)), append(networks, f.Network)
	}
	list := func(names []string) string { return overlay.Several(sortedSet(names)) }
	failing := fmt.Sprintf("connections from %s to %s in network %s keep failing", list(clients), list(destinations), list(networks))

	if p.Code == problem.ConnectionsFailing {
		p.Text = failing + ": " + p.Impact.Reason
	} else {
		p.Text = p.Impact.Reason + ", and " + failing
	}
	return p
}

func describeDestination(f problem.Failure) string {
	if len(f.Ports) == 0 {
		return f.Destination
	}
	ports := make([]string, len(f.Ports))
	for i, port := range f.Ports {
		ports[i] = strconv.Itoa(int(port))
	}

	if strings.Contains(f.Destination, ":") {
		return "[" + f.Destination + "]:" + strings.Join(ports, "/")
	}
	return f.Destination + ":" + strings.Join(ports, "/")
}
