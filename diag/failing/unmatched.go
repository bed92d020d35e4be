package failing

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/services"
)

// Unmatched reports the entries of problem.LabelRequired that match nothing. The destination that such an entry
// means would only warn.
func (d *Detector) Unmatched(table *zone.Table) (all []problem.Problem) {
	matched := map[destination]bool{}
	for _, z := range table.Zones() {
		for _, text := range problem.ListIn(z.Labels[problem.LabelRequired]) {
			e, key := parseEntry(text), destination{z.Name, text}
			exists := z.HasName(strings.TrimSuffix(e.name, "."+strings.ToLower(z.Name)))

			// What has matched once is no typo, even while it is being replaced.
			if matched[key] = d.matched[key] || exists && e.port == 0 || d.isTried(z, e); matched[key] {
				continue
			}
			if p, isReported := unmatched(table, z, text, !exists && !strings.ContainsAny(e.name, ".:")); isReported {
				all = append(all, p)
			}
		}
	}
	d.matched = matched
	return all
}

// isTried reports whether a client on this node has reached an entry of a network's label, or is failing to.
func (d *Detector) isTried(z *zone.Zone, e entry) bool {
	for _, known := range d.memory.byRole {
		for _, k := range known {
			isNamed := e.namesDestination(destination{k.Network, k.Name}) || slices.ContainsFunc(k.Addrs, func(a netip.Addr) bool { return a.String() == e.name })
			if isNamed && (k.Network == z.Name || k.Holder == Holder{}) && (e.port == 0 || slices.Contains(k.Ports, e.port) || mayForward(z, k.Holder.Service, e.port)) {
				return true
			}
		}
	}
	for _, w := range d.workloads {
		for t := range w.streaks {
			if t.network == z.Name && e.hasName(t.name) && (e.port == 0 || e.port == t.port) {
				return true
			}
		}
	}
	return false
}

// mayForward reports whether a service has a port, or forwards all. Its clients may only be seen at the target port.
func mayForward(z *zone.Zone, service string, port uint16) bool {
	return slices.ContainsFunc(z.Services(), func(s *services.Service) bool {
		return s.Name == service && (len(s.Ports) == 0 || slices.ContainsFunc(s.Ports, func(p overlay.ServicePort) bool { return p.Port == port || p.Target == port }))
	})
}

// unmatched describes an entry. Each node knows the network's own names, but only a client's node knows that an
// outside name or a port is in use.
func unmatched(table *zone.Table, z *zone.Zone, text string, isUnknownName bool) (_ problem.Problem, isReported bool) {
	nodes := map[overlay.NodeID]bool{}
	for r := range table.Members(z.ID) {
		nodes[r.Owner] = true
	}

	p := problem.New(problem.InvalidLabel, problem.Network(z.Name), "the entry %.80q in the label %s of network %s matches nothing: ",
		text, problem.LabelRequired, z.Name).
		Fix("list each destination as its clients name it, with `heddle network update %s --label %s`", z.Name, problem.LabelRequired+"=NAMES")
	if isUnknownName {
		p.Text += "no workload or service there has that name"
	} else {
		p.Text, p.Severity, p.Witnesses = p.Text+"no workload is known to connect to it", problem.Advice, len(nodes)
	}
	return p, nodes[table.Self()] && !z.Fetching
}
