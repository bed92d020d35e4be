package problems

import (
	"fmt"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// Blocked returns the problem that one node's VXLAN packets do not reach another.
func Blocked(from problem.Sender, to, port string) problem.Problem {
	p := problem.Problem{Code: problem.PortBlocked, Subject: problem.Node(to), Port: port, Sender: from}
	return describeBlocked(p, []Entry{{Problem: p}})
}

func describeBlocked(p problem.Problem, paths []Entry) problem.Problem {
	var senders, addrs, receivers []string
	for _, e := range paths {
		senders, addrs = append(senders, e.Sender.Node), append(addrs, e.Sender.Addr.String())
		receivers = append(receivers, e.Subject.Name)
	}
	list := func(names []string) string { return overlay.Several(sortedSet(names)) }

	p.Text = fmt.Sprintf("%s (VXLAN) is blocked from %s to %s, so their workloads cannot reach each other",
		p.Port, list(senders), list(receivers))
	if p.Impact != nil {
		p.Impact = &problem.Impact{Reason: p.Text, Failures: p.Failures()}
	}
	return WithClients(p).Fix("allow %s from %s to %s in every firewall on the way, such as the cloud's or the host's",
		p.Port, list(addrs), list(receivers))
}

// groupBlocked joins the blocked paths that have one sender or one receiver, whichever has more of them.
// That is where the firewall is likely to be.
func groupBlocked(all []Entry) (grouped []Entry) {
	type end struct {
		node  string
		sends bool
	}
	count := map[end]int{}
	for _, e := range all {
		if e.Code == problem.PortBlocked {
			count[end{e.Sender.Node, true}]++
			count[end{e.Subject.Name, false}]++
		}
	}

	groups := map[end][]Entry{}
	for _, e := range all {
		sender, receiver := end{e.Sender.Node, true}, end{e.Subject.Name, false}
		switch {
		case e.Code != problem.PortBlocked:
			grouped = append(grouped, e)
		case count[sender] > count[receiver]:
			groups[sender] = append(groups[sender], e)
		default:
			groups[receiver] = append(groups[receiver], e)
		}
	}

	for at, paths := range groups {
		var joined Entry
		for _, e := range paths {
			joined = joined.with(e)
		}
		joined.Subject, joined.Sender = problem.Node(at.node), problem.Sender{}
		grouped = append(grouped, Entry{Problem: describeBlocked(joined.Problem, paths), Nodes: sortedSet(joined.Nodes)})
	}
	return grouped
}
