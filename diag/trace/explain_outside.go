//go:build linux

package trace

import (
	"net/netip"
	"regexp"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/diag/doctor"
	"github.com/heddle-net/heddle/overlay/policy"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// This file has the causes of a destination outside the client's network. The reason of a NoRoute never
// names the destination, because all destinations that share it become one problem.

// stoppedNeighbor reports a container in one of the engine's own networks.
func (f *failure) stoppedNeighbor() finding {
	a := f.own.absence
	if a == nil {
		return finding{}
	}
	return withAbsence(found(problem.CauseNoHolder, "%s has no holder", f.Name), "; container "+a.Container+" on "+f.node+" ", *a)
}

// isExternalLookup reports whether a lookup fails that is not for a container. A name without a dot may be
// one's that was removed, although the resolver treats it as external.
func (f *failure) isExternalLookup() bool { return !f.To.IsValid() && strings.Contains(f.Name, ".") }

func (f *failure) internalNetwork() finding {
	leavesNetwork := f.To.IsValid() && f.network.Internal && !f.own.hasOtherExit
	if _, inSubnet := f.network.SubnetOf(f.To.Addr()); inSubnet || !leavesNetwork && !(f.isIsolated && f.isExternalLookup()) {
		return finding{}
	}
	s := EndState{Node: f.node, Local: Workload{Name: f.clientName}}.withoutEgress(tracing.Stage{})
	command := withoutComment(s.Mend)
	return found(problem.CauseNoRoute, "network %s is internal, and %s", f.network.Name, s.Found).
		fix("unless that is intended, run `%s` on %s, with a network that is not internal", command, f.node)
}

func (f *failure) deniedLookup() finding {
	if !f.IsDenied || !f.isExternalLookup() || !f.network.Policy.Enforced() || policy.MayResolve(f.network.Policy, f.client, f.Name) {
		return finding{}
	}
	return f.denied(policy.Party{Kind: policy.Outside, Names: []string{f.Name}}, nil)
}

func (f *failure) deniedOutside() finding {
	if !f.To.IsValid() || f.own.hasOtherExit || f.own.isAllowed {
		return finding{}
	}
	to := f.own.outside
	if _, err := netip.ParseAddr(f.Name); err != nil && to.Kind == policy.Outside && f.service == nil && strings.Contains(f.Name, ".") {
		to.Names = []string{f.Name} // its answer may have expired since the attempt
	}
	return f.denied(to, nil)
}

func (f *failure) noHostRoute() finding {
	if f.own.hostRoute.Sink != "" {
		s := droppedByRoute(tracing.Stage{Node: f.node}, f.own.hostRoute, "")
		return found(problem.CauseNoRoute, "on %s, they are %s", f.node, s.Found).fixAs(s)
	}
	if !f.own.unrouted.IsValid() {
		return finding{}
	}
	return noDefaultRoute(f.node, f.own.unrouted)
}

func noDefaultRoute(node string, to netip.Addr) finding {
	return found(problem.CauseNoRoute, "%s", describeNoDefault(node, to)).fix("restore it there, as with `%s`", doctor.DefaultRouteCommand(to))
}

func (f *failure) gatewayFault() (c finding) {
	g := f.own.gateway
	switch {
	case g.report != nil && g.report.LacksRoute:
		c = noDefaultRoute(g.node.name, f.To.Addr())
		c.reason += ", and is the gateway of egress IP " + f.own.egress.Name
	case (g.node.isDown || g.node.path.Impaired()) && !f.wasAnswered():
		c = found(problem.CauseNoRoute, "%s is unreachable, and is the gateway of egress IP %s", g.node.name, f.own.egress.Name).
			fix("run `heddle egress inspect %s`", f.own.egress.Name)
		c.subjects = []problem.Subject{problem.Node(g.node.name)}
	}
	return c
}

// dockerBridge matches the name of a Docker network's bridge, which has the start of the network's ID.
var dockerBridge = regexp.MustCompile(`^(?:docker0|br-([0-9a-f]{12}))$`)

// intoBridge reports a route into a Docker bridge. Nothing shows whether the clients mean a container there.
func (f *failure) intoBridge() finding {
	route := f.own.hostRoute
	name := dockerBridge.FindStringSubmatch(route.Link)
	if name == nil || !route.Subnet.IsValid() || f.wasAnswered() {
		return finding{}
	}

	c := found(problem.CauseOutside, "%s routes %s into Docker's bridge %s", f.node, route.Subnet, route.Link).
		fix("if the destination is a container there, run `docker network connect %s CONTAINER` on %s, and make the clients use its name; otherwise ", f.network.Name, f.node)
	if id := name[1]; id != "" {
		c.remedy += "remove that network's containers, run `docker network rm " + id + "`, and create it with another subnet"
		return c
	}
	c.remedy += "set another subnet as bip in /etc/docker/daemon.json, and restart Docker"
	return c
}

func (f *failure) hostFirewall() finding {
	if len(f.own.dropping) == 0 || f.Outcome == datapath.Slow {
		return finding{}
	}

	p := f.own.dropping[0]
	c := found(problem.CauseNoRoute, "on %s, %s", f.node, p.Summary()).fixAs(tracing.Stage{Node: f.node, Mend: p.Remedy.Command})
	if singlesOut := p.Port != ""; singlesOut {
		c.cause, c.remedy = problem.CauseDenied, "unless that is intended, "+c.remedy
		return c
	}
	if bridge := f.intoBridge(); bridge.reason != "" { // a rule that accepts the packets would not reach an outside host
		bridge.cause = c.cause
		return bridge
	}
	c = c.listedAs(problem.HostFirewall)
	c.subjects = []problem.Subject{problem.Node(f.node)}
	return c
}

func (f *failure) unexplainedOutside() finding {
	c := found(problem.CauseOutside, "%s, and heddle finds no cause in the cluster", f.symptom())
	if f.own.hasOtherExit {
		c = found(problem.CauseOutside, "%s, and they do not pass through heddle", f.symptom())
	}
	if !f.To.IsValid() && !f.IsUnanswered {
		return c.fix("check that the name exists")
	}
	return f.traceAdvice(c)
}
