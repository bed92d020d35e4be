//go:build linux

package trace

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
	"github.com/heddle-net/heddle/diag/doctor"
	"github.com/heddle-net/heddle/diag/failing"
	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/policy"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// failure is what is known about connections that keep failing. Its methods do no I/O.
type failure struct {
	failing.Question
	destination
	network *overlay.Network
	last    holder // who had the name before; it has no name if that is unknown

	node, clientName string
	client           policy.Party
	isIsolated       bool // all of the client's networks are internal
	own              clientEnd

	silenced []problem.Code // by the labels of the network, the service and the holders' nodes
}

// clientEnd is what the client's node has found on its own end.
type clientEnd struct {
	faults       []tracing.Stage // of the client's interface, route and egress IP
	lacksRoute   bool            // the client has none to the outside address
	firewall     *tracing.Stage  // set if the client's own firewall drops some packets
	limit        *tracing.FullLimit
	absence      *tracing.Absence // a local container that the client may mean
	hasOtherExit bool             // the connections do not use the network's interface

	// The rest is set only for a destination outside the network.
	outside   policy.Party
	isAllowed bool       // by the policy, with the names that the client has resolved lately
	unrouted  netip.Addr // the destination or a name server, if the host has no route to it
	hostRoute hostinfo.RouteResult
	dropping  []ruleset.Problem // in the host's firewall
	egress    *EgressIP
	gateway   holder // of egress, if it is another node
}

// finding is one explanation. The zero value is none.
type finding struct {
	cause          problem.Cause
	reason, remedy string
	mend           string            // the remedy as a command with a comment, if it begins with a command
	codes          []problem.Code    // of the problems that may be listed for the same fault
	subjects       []problem.Subject // that have the fault, besides the holders
}

func found(cause problem.Cause, format string, args ...any) finding {
	return finding{cause: cause, reason: fmt.Sprintf(format, args...)}
}

func (c finding) fix(format string, args ...any) finding {
	c.remedy, c.mend = shell.Sprintf(format, args...), ""
	return c
}

// run gives c a command as its remedy. where begins with the node's name.
func (c finding) run(command, where string) finding {
	c = c.fix("run `%s` on %s", command, where)
	c.mend = command + "   # on " + where
	return c
}

// asMend returns the remedy for a stage, where it must be a command. A remedy that is none becomes a comment
// on inspect.
func (c finding) asMend(inspect string) string { return cmp.Or(c.mend, inspect+"   # "+c.remedy) }

// fixAs gives c the remedy of a stage.
func (c finding) fixAs(s tracing.Stage) finding {
	command := withoutComment(s.Mend)
	if command == "" {
		return c
	}
	return c.run(command, s.Node)
}

func withoutComment(mend string) string {
	command, _, _ := strings.Cut(mend, "   # ")
	return command
}

func (c finding) listedAs(codes ...problem.Code) finding {
	c.codes = slices.Concat(c.codes, codes)
	return c
}

// firstOf returns the first finding of some checks.
func firstOf(checks ...func() finding) finding {
	for _, check := range checks {
		if c := check(); c.reason != "" {
			return c
		}
	}
	return finding{}
}

// anyHolder returns a check that applies another to each holder.
func (f *failure) anyHolder(check func(holder) finding) func() finding {
	return func() finding {
		for _, h := range f.holders {
			if c := check(h); c.reason != "" {
				return c
			}
		}
		return finding{}
	}
}

// suspects returns the workloads whose nodes may know the cause.
func (f *failure) suspects() (all []*holder) {
	for i := range f.holders {
		all = append(all, &f.holders[i])
	}
	if f.isInside && len(all) == 0 && f.last.name != "" && !f.movedTo.IsValid() {
		all = append(all, &f.last)
	}
	return all
}

func (f *failure) holderQuery(h *holder) tracing.HolderQuery {
	return tracing.HolderQuery{Network: f.network.ID, Workload: h.name, Client: f.client.Addr, Port: f.port, IsSlow: f.isSlow()}
}

// isSlow reports whether the connections fail as they would if packets were lost.
func (f *failure) isSlow() bool {
	return f.Outcome == datapath.Slow || f.Outcome == datapath.Unanswered
}

// wasAnswered reports whether the packets have reached the destination, and its replies the client.
func (f *failure) wasAnswered() bool {
	return f.Outcome == datapath.Slow || f.Outcome == datapath.Refused
}

// explain returns the first cause that was found. One that is certain precedes one that may be its effect.
func (f *failure) explain() failing.Explanation {
	var c finding
	if f.isInside {
		c = firstOf(f.staleAddress, f.removedService, f.noHolder, f.wrongServicePort, f.anyHolder(f.deniedHolder),
			f.anyHolder(f.nodeDown), f.clientFault, f.anyHolder(f.holderFault), f.anyHolder(f.notListening), f.anyHolder(f.holderLimit), f.clientLimit,
			f.anyHolder(f.unhealthy), f.noActiveBackend, f.anyHolder(f.silentNode), f.unexplainedInside)
		c = f.withSpare(c)
	} else {
		c = firstOf(f.stoppedNeighbor, f.internalNetwork, f.clientFault, f.deniedLookup, f.deniedOutside,
			f.noHostRoute, f.gatewayFault, f.hostFirewall, f.clientLimit, f.intoBridge, f.unexplainedOutside)
	}
	return failing.Explanation{Cause: c.cause, Reason: c.reason, Remedy: c.remedy, Holders: f.subjects(c), Silenced: f.silencedOf(c)}
}

// subjects returns those whose own problems may be the cause.
func (f *failure) subjects(c finding) (all []problem.Subject) {
	add := func(subjects ...problem.Subject) {
		for _, s := range subjects {
			if s.Name != "" && !slices.Contains(all, s) {
				all = append(all, s)
			}
		}
	}

	if f.service != nil {
		add(problem.Service(f.network.Name, f.service.Name))
	}
	add(problem.Service(f.network.Name, f.Last.Service))
	for _, h := range append(slices.Clone(f.holders), f.last) {
		add(problem.WorkloadOn(h.name, h.node.name), problem.Node(h.node.name))
	}
	add(c.subjects...)
	return all
}

// silencedOf returns those of a finding's codes that are silenced. Silencing one kind of problem must not
// hide the effects of another.
func (f *failure) silencedOf(c finding) (codes []problem.Code) {
	silenced := f.silenced
	for _, h := range f.suspects() {
		if h.report != nil {
			silenced = slices.Concat(silenced, h.report.Silenced)
		}
	}

	if f.isInside && f.service != nil && !f.hasHealthyBackend() {
		c = c.listedAs(problem.ServiceDown, problem.ServiceEmpty, problem.LastResort)
	}
	for _, code := range c.codes {
		if slices.Contains(silenced, code) {
			codes = append(codes, code)
		}
	}
	return codes
}

func (f *failure) clientFault() finding {
	if len(f.own.faults) == 0 || f.Outcome == datapath.Slow {
		return finding{}
	}

	s := f.own.faults[0]
	switch {
	case s.Name == egressIPStage && f.own.egress.Action == datapath.EgressReject:
		return found(problem.CauseNoRoute, "egress IP %s has no %s address", f.own.egress.Name, familyOf(f.To.Addr())).fixAs(s)
	case s.Name == egressIPStage:
		return found(problem.CauseNoRoute, "egress IP %s", s.Found).fixAs(s)
	case s.Name == routeStage && f.own.lacksRoute:
		return found(problem.CauseNoRoute, "the client has no default route for %s", familyOf(f.To.Addr())).
			fix("restart %s on %s, or attach it to a network that gives it one", f.clientName, f.node)
	}
	return found(problem.CauseNoRoute, "the client's %s", describeFault(s)).fixAs(s)
}

// describeFault describes a faulty interface or route, after the name of its owner.
func describeFault(s tracing.Stage) string {
	if s.Name == routeStage {
		return "route is wrong: " + s.Found
	}
	return fmt.Sprintf("%s is not up: %s", s.Name, s.Found)
}

func familyOf(a netip.Addr) string {
	if a.Is6() {
		return "IPv6"
	}
	return "IPv4"
}

func (f *failure) clientLimit() finding {
	return f.limited(f.own.limit, "the client", f.clientName, f.node)
}

func (f *failure) limited(l *tracing.FullLimit, who, workload, node string) finding {
	if l == nil {
		return finding{}
	}
	return found(problem.CauseLimited, "%s", doctor.DescribeFullLimit(*l, who)).
		fix("run `%s` on %s, with a higher rate or `unlimited`", doctor.RaiseLimitCommand(workload, f.network.Name, l.IsOut), node)
}

// traceAdvice returns c with the advice to send probes.
func (f *failure) traceAdvice(c finding) finding {
	if !f.To.IsValid() {
		return c.fix("run `heddle doctor` on %s", f.node)
	}
	return c.fix("run `heddle trace %s %s --port %d` on %s", f.clientName, f.To.Addr(), f.To.Port(), f.node)
}

// symptom describes the failure as the client sees it.
func (f *failure) symptom() string {
	if f.IsUnanswered {
		return "no name server answers"
	}
	return cmp.Or(map[datapath.Outcome]string{
		datapath.Slow:        "they are slow or stall",
		datapath.Refused:     "they are refused",
		datapath.Unreachable: "the address is reported as unreachable",
		datapath.Unresolved:  "the name does not resolve",
	}[f.Outcome], "they get no answer")
}
