package ruleset

// outcome is what may happen to the packets that enter a chain.
type outcome struct {
	accepts  bool // some may be accepted
	returns  bool // some may leave the chain without a verdict
	drops    bool // some may be dropped by a rule
	untracks bool // some may be exempted from connection tracking

	// droppedBy is the rule that drops all that earlier rules have not dropped. It is nil if any may
	// be accepted or return.
	droppedBy *rule

	// effect is the first thing, other than accepting them, that a rule may do to some, or "".
	// effectIn is the chain of that rule.
	effect   string
	effectIn *chain
}

// mayPass reports whether some packets may pass b, given that o is the outcome of its chain.
func (o outcome) mayPass(b base) bool { return o.accepts || (o.returns && !b.dropsByPolicy) }

// addEffect records an effect unless there is an earlier one.
func (o *outcome) addEffect(effect string, in *chain) {
	if o.effect == "" {
		o.effect, o.effectIn = effect, in
	}
}

// ruleFunc returns whether packets reach the verdict of a rule, and the actions that may apply.
type ruleFunc func(*rule) (match tristate, actions []action)

// follow follows every path that packets may take from a base chain.
func follow(b base, evaluate ruleFunc) outcome {
	w := walk{evaluate: evaluate, visited: map[*chain]outcome{}}
	return w.chain(b.chain)
}

type walk struct {
	evaluate ruleFunc
	visited  map[*chain]outcome
}

// chain returns the outcome of c. Rules do not change the modeled packet, so the outcome does not
// depend on the caller.
func (w walk) chain(c *chain) outcome {
	if o, ok := w.visited[c]; ok {
		return o
	}
	w.visited[c] = outcome{returns: true} // the kernel rejects loops, so this only bounds the recursion

	var o outcome
	reachesEnd := true
	for _, r := range c.rules {
		if continues := w.rule(r, &o); !continues {
			reachesEnd = false
			break
		}
	}

	o.returns = o.returns || reachesEnd
	if o.accepts || o.returns {
		o.droppedBy = nil
	}
	w.visited[c] = o
	return o
}

// rule adds the outcome of r to o, and reports whether some packets may continue to the next rule.
func (w walk) rule(r *rule, o *outcome) (continues bool) {
	match, actions := w.evaluate(r)
	continues = match != yes

	for _, a := range actions {
		o.addEffect(a.effect, r.chain)
		switch a.kind {
		case untrack:
			o.untracks = true
		case accept:
			o.accepts = true
		case drop:
			o.drops = true
			o.droppedBy = r // a later rule replaces it unless this one ends the chain
		case nextRule:
			continues = true
		case returnFromChain:
			o.returns = true
		case jump, goTo:
			called := w.chain(a.target)
			o.addCalled(called)
			if called.returns && a.kind == jump {
				continues = true
			}
			if called.returns && a.kind == goTo {
				o.returns = true
			}
		}
	}
	return continues
}

// addCalled adds the outcome of a called chain, except for the packets that return from it.
func (o *outcome) addCalled(called outcome) {
	o.accepts = o.accepts || called.accepts
	o.drops = o.drops || called.drops
	o.untracks = o.untracks || called.untracks
	o.droppedBy = called.droppedBy
	o.addEffect(called.effect, called.effectIn)
}

// evaluate is the ruleFunc for the packets that p describes.
func (p *packet) evaluate(r *rule) (match tristate, actions []action) {
	var regs registers
	match = yes
	for _, e := range r.expressions {
		switch e := e.(type) {
		case condition:
			match = min(match, e.eval(p, &regs))
			if match == no {
				return no, actions
			}
		case verdictMap:
			found, verdicts := e.set.find(regs.read(e.from, e.set.keyLen), p.isNow)
			return min(match, found), append(actions, verdicts...)
		case action:
			actions = append(actions, e)
			if e.isVerdict() {
				return match, actions
			}
			if e.kind == mayEndRule {
				match = maybe
				regs = registers{} // it may have written any of them
			}
		}
	}
	return no, actions
}

// evaluateAny is the ruleFunc for arbitrary packets: every condition may hold.
func evaluateAny(r *rule) (match tristate, actions []action) {
	for _, e := range r.expressions {
		switch e := e.(type) {
		case verdictMap:
			actions = append(actions, e.set.verdicts()...)
		case action:
			actions = append(actions, e)
		}
	}
	return maybe, actions
}
