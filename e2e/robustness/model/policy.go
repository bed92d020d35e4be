package model

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// Policy is a network policy in one word: a mode and its rules, separated by commas, such as
// "enforce,admin>web,web>db:80/tcp". An end is a tag, "*" or "outside". "" is no policy.
// It can have one condition: "web+db" requires both tags, "*!db" excludes one, and "outside!lan"
// excludes one of cidrs.
type Policy string

// Outside is the end of a rule, or of a path, that is not in the cluster.
const Outside = "outside"

var tags = []string{"web", "db", "admin"}

// cidrs are the ranges that a rule can exclude. Every outside host of the test is in the first.
var cidrs = map[string]string{"lan": "192.168.77.0/24", "elsewhere": "198.51.100.0/24"}

// HasTag reports whether an endpoint has a tag.
func (o Options) HasTag(tag string) bool { return hasTag(o.Tag, tag) }

func hasTag(all, tag string) bool { return slices.Contains(strings.Split(all, "+"), tag) }

func toggleTag(all, tag string) string {
	kept := slices.DeleteFunc(slices.Clone(tags), func(t string) bool { return hasTag(all, t) == (t == tag) })
	return strings.Join(kept, "+")
}

// matches reports whether one end of a rule selects Outside, or a workload with these tags.
func matches(selector, end string) bool {
	if first, excluded, ok := strings.Cut(selector, "!"); ok {
		return matches(first, end) && excluded != "lan" && !hasTag(end, excluded)
	}
	if first, second, ok := strings.Cut(selector, "+"); ok {
		return hasTag(end, first) && hasTag(end, second)
	}
	return hasTag(end, selector) || selector == "*" && end != Outside
}

// selectorText returns one end of a rule as a user would write it.
func selectorText(selector string) string {
	if first, excluded, ok := strings.Cut(selector, "!"); ok {
		return selectorText(first) + ",!" + selectorText(excluded)
	}
	if first, second, ok := strings.Cut(selector, "+"); ok {
		return selectorText(first) + "," + selectorText(second)
	}
	if slices.Contains(tags, selector) {
		return "tag:" + selector
	}
	return cmp.Or(cidrs[selector], selector)
}

type rule struct{ from, to, port string }

func (p Policy) rules() []rule {
	var rules []rule
	for _, text := range strings.Split(string(p), ",")[1:] {
		var r rule
		r.from, text, _ = strings.Cut(text, ">")
		r.to, r.port, _ = strings.Cut(text, ":")
		rules = append(rules, r)
	}
	return rules
}

// Enforced reports whether the policy drops what it does not allow.
func (p Policy) Enforced() bool { return strings.HasPrefix(string(p), "enforce") }

// hasRule reports whether a rule allows a connection. Each end is Outside or a workload's tags.
func (p Policy) hasRule(from, to string, port Port) bool {
	for _, r := range p.rules() {
		if matches(r.from, from) && matches(r.to, to) && (r.port == "" || r.port == string(port)) {
			return true
		}
	}
	return false
}

func (p Policy) passes(from, to string, port Port) bool {
	return !p.Enforced() || p.hasRule(from, to, port)
}

// File returns the policy as a user would write it.
func (p Policy) File() string {
	mode, _, _ := strings.Cut(string(p), ",")
	file := fmt.Sprintf("mode = %q\n", mode)
	for _, r := range p.rules() {
		file += fmt.Sprintf("[[allow]]\nfrom = [%q]\nto = [%q]\n", selectorText(r.from), selectorText(r.to))
		if r.port != "" {
			file += fmt.Sprintf("ports = [%q]\n", r.port)
		}
	}
	return file
}

func drawPolicy(r *rand.Rand) string {
	ends := append([]string{"*", "*", Outside}, tags...)
	if r.IntN(2) == 0 {
		ends = append(ends, "*!web", "*!db", "*!admin", "web!db", "db!admin", "web+db", "web+admin", "outside!lan", "outside!elsewhere")
	}

	words := []string{pick(r, "enforce", "enforce", "enforce", "enforce", "audit")}
	for range pick(r, 0, 2, 3, 4, 5, 6) {
		from, to := pick(r, ends...), pick(r, ends...)
		if strings.HasPrefix(from, Outside) && strings.HasPrefix(to, Outside) {
			continue
		}
		words = append(words, from+">"+to+pick(r, "", "", ":"+string(TCP), ":"+string(UDP)))
	}
	return strings.Join(words, ",")
}

func pick[T any](r *rand.Rand, choices ...T) T {
	if len(choices) == 0 {
		var none T
		return none
	}
	return choices[r.IntN(len(choices))]
}
