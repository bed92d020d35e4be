package ruleset

// action is a verdict, or a statement that does more than to read the packet.
type action struct {
	kind   actionKind
	target *chain // of jump and goTo
	// effect completes "the chain may ... the packets". It is "" if packets may bypass the action.
	effect string
}

type actionKind int

const (
	// Statements, after which the rule goes on.
	statement  actionKind = iota
	untrack               // notrack
	mayEndRule            // a limit, or an expression that is not understood

	// Verdicts.
	accept
	drop
	nextRule // continue
	returnFromChain
	jump
	goTo
)

func (a action) isVerdict() bool { return a.kind >= accept }

var (
	drops           = action{kind: drop, effect: "drop"}
	limits          = action{kind: mayEndRule, effect: "limit"}
	logs            = action{kind: statement, effect: "log"}
	counts          = action{kind: statement, effect: "count"}
	modifies        = action{kind: statement, effect: "modify"}
	usesStatefulSet = action{kind: statement, effect: "apply a stateful set to"}
	untracks        = action{kind: untrack}
)

// unsupported returns the action for an expression or iptables extension that is not understood.
func unsupported(name string) action {
	return action{kind: mayEndRule, effect: "apply `" + name + "` to"}
}

// queues returns the action that leaves the verdict to a process, which may accept the packet.
func queues(name string) action {
	return action{kind: accept, effect: unsupported(name).effect}
}
