package model

import (
	"fmt"
	"math/rand/v2"
	"strings"
)

// Policy is a network policy in one word: a mode and its rules, separated by commas, such as
// "enforce,admin>web,web>db:80/tcp". An end is a tag, "*" or "outside". "" is no policy.
type Policy string

// Outside is the end of a rule, or of a path, that is not in the cluster.
const Outside = "outside"

var tags = []string{"web", "db", "admin"}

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

// hasRule reports whether a rule allows a connection. Each end is Outside or a workload's tag.
func (p Policy) hasRule(from, to string, port Port) bool {
	matches := func(selector, end string) bool { return selector == end || selector == "*" && end != Outside }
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
	selector := func(end string) string {
		if end == "*" || end == Outside {
			return end
		}
		return "tag:" + end
	}

	mode, _, _ := strings.Cut(string(p), ",")
	file := fmt.Sprintf("mode = %q\n", mode)
	for _, r := range p.rules() {
		file += fmt.Sprintf("[[allow]]\nfrom = [%q]\nto = [%q]\n", selector(r.from), selector(r.to))
		if r.port != "" {
			file += fmt.Sprintf("ports = [%q]\n", r.port)
		}
	}
	return file
}

func drawPolicy(r *rand.Rand) string {
	ends := append([]string{"*", "*", Outside}, tags...)
	words := []string{pick(r, "enforce", "enforce", "enforce", "enforce", "audit")}
	for range pick(r, 0, 2, 3, 4, 5, 6) {
		from, to := pick(r, ends...), pick(r, ends...)
		if from == Outside && to == Outside {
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
