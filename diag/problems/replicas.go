package problems

import (
	"cmp"
	"net/netip"
	"regexp"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// groupReplicas joins the entries in which the replicas of one service have the same mistake.
func groupReplicas(all []Entry) (grouped []Entry) {
	type serviceCode struct {
		service string
		code    problem.Code
	}
	candidates := map[serviceCode][]Entry{}
	for _, e := range all {
		if e.ReplicaOf == "" {
			grouped = append(grouped, e)
			continue
		}
		key := serviceCode{e.ReplicaOf, e.Code}
		candidates[key] = append(candidates[key], e)
	}

	for _, entries := range candidates {
		for _, replicas := range byMistake(entries) {
			grouped = append(grouped, joinReplicas(replicas))
		}
	}
	return grouped
}

// mistake is what a problem says, apart from which replica has it.
type mistake struct{ text, remedy string }

func byMistake(entries []Entry) map[mistake][]Entry {
	isName := map[string]bool{}
	for _, e := range entries {
		isName[e.Subject.Name], isName[e.Subject.Node] = true, true
	}

	all := map[mistake][]Entry{}
	for _, e := range entries {
		text := e.Text
		if e.Impact != nil { // only one replica gets the blame for a destination's failures
			text = e.Impact.Reason
		}
		m := mistake{anonymous(text, isName), anonymous(e.Remedy, isName)}
		m.text = addressPattern.ReplaceAllStringFunc(m.text, withoutOwnAddress)
		all[m] = append(all[m], e)
	}
	return all
}

var (
	namePattern    = regexp.MustCompile(`\w([\w.-]*\w)?`)
	addressPattern = regexp.MustCompile(`\d+(\.\d+){3}|\[[0-9a-f:]+\]`)
)

func anonymous(text string, isName map[string]bool) string {
	return namePattern.ReplaceAllStringFunc(text, func(word string) string {
		if isName[word] {
			return "NAME"
		}
		return word
	})
}

// withoutOwnAddress hides an address that may be a replica's, but not one such as 127.0.0.1.
func withoutOwnAddress(text string) string {
	if text[0] == '[' {
		text = text[1 : len(text)-1]
	}
	if a, _ := netip.ParseAddr(text); a.IsGlobalUnicast() {
		return "ADDRESS"
	}
	return text
}

// joinReplicas describes one replica, and names the others.
func joinReplicas(replicas []Entry) (joined Entry) {
	if len(replicas) == 1 {
		return replicas[0]
	}
	slices.SortFunc(replicas, func(a, b Entry) int {
		return cmp.Or(cmp.Compare(a.Subject.Node, b.Subject.Node), cmp.Compare(a.Subject.Name, b.Subject.Name))
	})
	for _, e := range replicas {
		joined = joined.with(e)
	}
	joined.Problem, joined.Nodes = WithClients(joined.Problem), sortedSet(joined.Nodes)

	var names []string
	for _, e := range replicas {
		joined.Replicas = append(joined.Replicas, e.Subject)
		names = append(names, e.Subject.Name+" on "+e.Subject.Node)
	}
	joined.Text += " (replicas of " + joined.ReplicaOf + " with this problem: " + overlay.Several(names) + ")"
	if slices.ContainsFunc(replicas, func(e Entry) bool { return e.Remedy != joined.Remedy }) {
		joined.Remedy = "on " + joined.Subject.Node + ", " + joined.Remedy + "; do the same for the other replicas"
	}
	return joined
}
