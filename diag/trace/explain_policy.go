//go:build linux

package trace

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/policy"
	"github.com/heddle-net/heddle/overlay/problem"
)

// denied explains why the policy denies the connections to a party, if it does. h is nil for one outside.
func (f *failure) denied(to policy.Party, h *holder) finding {
	return f.deniedFlow(policy.Flow{From: f.client, To: to, Proto: "tcp", Port: f.port}, h)
}

// isLookup reports whether only a flow's lookup was seen, so that its port is unknown.
func isLookup(flow policy.Flow) bool { return flow.Port == 0 && flow.Proto != overlay.ProtoICMP }

func (f *failure) deniedFlow(flow policy.Flow, h *holder) finding {
	p := f.network.Policy
	if !p.Enforced() || f.Outcome == datapath.Slow || !isLookup(flow) && policy.Evaluate(p, flow).Allowed {
		return finding{}
	}

	c := found(problem.CauseDenied, "the policy denies them")
	if isLookup(flow) {
		c.reason = "the policy denies the lookup"
	}
	c = c.fix("add %s", narrowestRule(flow))

	miss := nearestRule(p, flow)
	who, workload, node := "the client", f.clientName, f.node
	if miss.isOfHolder {
		who, workload, node = h.String(), h.name, h.node.name
	}
	tags := strings.Join(miss.tags, ", ")
	switch {
	case miss.isIgnored: // no rule would help
		c.reason += fmt.Sprintf(": %s would allow them, but the tag %s of %s is ignored, because its node may not assign it",
			policy.RuleName(p, miss.rule), tags, who)
		return c.fix("give %s the node labels `%s`, or run the workload on a node that has them", node, string(p.Tags[miss.tags[0]]))
	case miss.rule > 0:
		c.reason += fmt.Sprintf(": %s would allow them if %s had the tag %s (%s)",
			policy.RuleName(p, miss.rule), who, tags, policy.DescribeRule(p.Allow[miss.rule-1]))
		c = miss.fix(c, flow, shell.Command("heddle endpoint update %s --network %s", workload, f.network.Name), node)
	}

	if other := otherRule(p, flow); other != "" {
		c.reason += "; " + other
	}
	return c
}

// nearMiss is a rule that would allow a flow if one of its ends had more tags.
type nearMiss struct {
	rule       int // from 1, or 0 if there is none
	tags       []string
	isOfHolder bool // the destination lacks them, and not the source
	isIgnored  bool // the workload has them, but its node may not assign them
}

// fix offers the tags instead of c's new rule, or before it. update is the command that changes the workload on its node.
func (m nearMiss) fix(c finding, flow policy.Flow, update, node string) finding {
	for _, tag := range m.tags {
		update += shell.Command(" --tag-add %s", tag)
	}
	where := node + ", and add the tag to the workload's definition"

	switch {
	case len(m.party(flow).Tags) == 0: // a rule would need a tag too
		return c.run(update, where)
	case m.isOfHolder:
		return c.run(update, where+"; or else "+c.remedy)
	}
	return c // another role's tag would grant the client all of its rules
}

// party returns the end of a flow that lacks the tags.
func (m nearMiss) party(flow policy.Flow) policy.Party {
	if m.isOfHolder {
		return flow.To
	}
	return flow.From
}

// nearestRule returns the rule that is most likely meant to allow a denied flow.
func nearestRule(p *overlay.NetworkPolicy, flow policy.Flow) nearMiss {
	var all []nearMiss
	for i, r := range p.Allow {
		if !isLookup(flow) && !policy.HasPort(r, flow.Proto, flow.Port) {
			continue
		}
		for _, s := range r.To {
			if to, miss := withTagsOf(s, flow.To); len(miss.tags) > 0 && policy.Connects(r, flow.From, to) {
				miss.rule, miss.isOfHolder = i+1, true
				all = append(all, miss)
			}
		}
		for _, s := range r.From {
			if from, miss := withTagsOf(s, flow.From); len(miss.tags) > 0 && policy.Connects(r, from, flow.To) {
				miss.rule = i + 1
				all = append(all, miss)
			}
		}
	}
	if len(all) == 0 {
		return nearMiss{}
	}

	// A workload without tags has more likely lost one, and a rule that lists the port is more likely meant.
	distance := func(m nearMiss) []int {
		return []int{rank(!m.isIgnored), rank(len(m.party(flow).Tags) > 0), rank(len(p.Allow[m.rule-1].Ports) == 0), len(m.tags)}
	}
	return slices.MinFunc(all, func(a, b nearMiss) int { return slices.Compare(distance(a), distance(b)) })
}

func rank(isWorse bool) int {
	if isWorse {
		return 1
	}
	return 0
}

// withTagsOf returns a party with the tags that a selector asks for, and which of them it lacked.
func withTagsOf(s overlay.Selector, p policy.Party) (_ policy.Party, miss nearMiss) {
	terms := []overlay.Selector{s}
	for c := range s.Conditions() {
		if !c.Excluded {
			terms = append(terms, c.Term)
		}
	}

	for _, term := range terms {
		if term.Kind == overlay.SelectTag && p.Kind == policy.Workload && !slices.Contains(p.Tags, term.Name) {
			miss.tags = append(miss.tags, term.Name)
		}
	}
	miss.isIgnored = !slices.ContainsFunc(miss.tags, func(tag string) bool { return !slices.Contains(p.IgnoredTags, tag) })
	p.Tags = slices.Concat(p.Tags, miss.tags)
	return p, miss
}

// otherRule describes a rule that matches both ends of a denied flow, but not its port or its kind of address.
func otherRule(p *overlay.NetworkPolicy, flow policy.Flow) string {
	for i, r := range p.Allow {
		if policy.Connects(r, flow.From, flow.To) {
			var ports []string
			for _, port := range r.Ports {
				ports = append(ports, port.String())
			}
			return fmt.Sprintf("%s allows only %s", policy.RuleName(p, i+1), overlay.Several(ports))
		}
		if r.Private = true; policy.Connects(r, flow.From, flow.To) {
			return fmt.Sprintf("%s lacks `private = true`, and the name has a private address", policy.RuleName(p, i+1))
		}
	}
	return ""
}

// narrowestRule describes the rule that allows a flow and little else.
func narrowestRule(flow policy.Flow) string {
	from := "tag:" + cmp.Or(strings.Join(slices.Sorted(slices.Values(flow.From.Tags)), ",tag:"), "CLIENT")
	if flow.From.Kind != policy.Workload { // an external client
		from = flow.From.Addr.String()
	}
	port := flow.Proto
	if port != overlay.ProtoICMP {
		port = overlay.ProtoPort{Proto: flow.Proto, Port: cmp.Or(flow.Port, 443)}.String()
	}

	var rule string
	if flow.To.Kind == policy.Workload {
		rule = policy.NarrowestRule([]string{from}, []policy.Party{flow.To}, port)
	} else {
		to := flow.To.Addr.String()
		if len(flow.To.Names) > 0 {
			to = "dns:" + flow.To.Names[0]
		}
		rule = fmt.Sprintf("an `[[allow]]` rule with `from = [%q]`, `to = [%q]` and `ports = [%q]`", from, to, port)
	}

	switch {
	case isLookup(flow):
		rule += ", or whichever port it uses"
	case len(flow.To.Names) > 0 && policy.IsPrivate(flow.To.Addr):
		rule += ", and with `private = true`"
	}
	if flow.From.Kind == policy.Workload && len(flow.From.Tags) == 0 {
		rule += ", and give the clients the tag CLIENT"
	}
	return rule
}
