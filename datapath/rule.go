package datapath

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"
)

// Rule is a policy routing rule that sends packets with a mark to the routes of that mark. The rule
// for mark 0 lets unmarked packets skip the remaining rules. Key: RuleKey.
type Rule struct {
	RuleKey
	Owner Owner
}

// RuleKey is the key of a routing rule.
type RuleKey struct {
	NS   NS
	IPv6 bool
	Mark uint16

	// If In is set, the rule selects packets by their incoming link instead of their mark, and Mark
	// only identifies the routes. If From is set too, they must have that source address.
	In   string
	From netip.Addr

	// Level is the rule's level in a [RuleTree], or 0 if it is not in one. The rule selects packets by
	// that many leading digits of Mark.
	Level uint8
	// EndsGroup marks the rule that takes the packets which no other rule of its group has selected.
	EndsGroup bool
}

func (k RuleKey) text() string {
	s := fmt.Sprintf("%s IPv4", k.NS)
	if k.IPv6 {
		s = fmt.Sprintf("%s IPv6", k.NS)
	}

	switch spec := k.Spec(); {
	case k.Level == 0:
		s += fmt.Sprintf(" mark %d", k.Mark)
	case k.EndsGroup:
		s += fmt.Sprintf(" priority %d goto %d", spec.Priority, spec.Goto)
	case spec.Goto != 0:
		s += fmt.Sprintf(" priority %d mark %#x/%#x goto %d", spec.Priority, spec.Mark, spec.Mask, spec.Goto)
	default:
		s += fmt.Sprintf(" priority %d mark %d", spec.Priority, k.Mark)
	}
	if k.In != "" {
		s += " iif " + k.In
	}
	if k.From.IsValid() {
		s += " from " + k.From.String()
	}
	return s
}

// Key returns the rule's key.
func (r Rule) Key() RuleKey { return r.RuleKey }

// At returns the key of its namespace.
func (r Rule) At() LinkKey { return LinkKey{NS: r.NS} }

// For returns the owner.
func (r Rule) For() Owner   { return r.Owner }
func (Rule) object() string { return "rule" }
func (r Rule) line() string { return "rule " + r.text() }
func (Rule) same(Rule) bool { return true }

// SetRule adds a routing rule.
type SetRule struct{ Rule }

func (o SetRule) String() string { return "set rule " + o.text() }
func (o SetRule) apply(s *State) { s.Rules[o.Key()] = o.Rule }

func (o SetRule) describeObserved(s *State) string {
	_, exists := s.Rules[o.Key()]
	return describeRow(exists, true, "")
}

// DelRule removes a routing rule.
type DelRule struct{ Rule }

func (o DelRule) String() string               { return "delete rule " + o.text() }
func (o DelRule) apply(s *State)               { delete(s.Rules, o.Key()) }
func (DelRule) describeObserved(*State) string { return notWanted }

func (d *differ) addRules() {
	for _, r := range d.want.Rules {
		if _, exists := d.have.Rules[r.Key()]; !exists {
			d.emit(SetRule{r})
		}
	}
}

func (d *differ) delRules() {
	for _, r := range stale(d.have.Rules, d.want.Rules, Rule.Key, compareRules) {
		if !d.removedNS[r.NS] {
			d.emit(DelRule{r})
		}
	}
}

func compareRules(a, b RuleKey) int {
	return cmp.Or(cmp.Compare(a.Mark, b.Mark), strings.Compare(a.text(), b.text()))
}

// RuleEvent reports a change to one of heddle's routing rules.
type RuleEvent struct {
	RuleKey
	Gone bool
}

func (n RuleEvent) Key() any { return n.RuleKey }

func (n RuleEvent) matches(b *indexedState) bool {
	_, exists := b.Rules[n.RuleKey]
	return exists != n.Gone
}
