//go:build linux

package trace

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strconv"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/diag/doctor"
	"github.com/heddle-net/heddle/diag/judge"
	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// Holder inspects the receiving end of a path without probes. The caller adds what the engines know.
func (n Node) Holder(ctx context.Context, q tracing.HolderQuery) (out tracing.HolderReport, err error) {
	if q.Outside.IsValid() {
		out.LacksRoute = n.isEgressGateway(q.Network) && n.lacksRoute(datapath.NS{}, q.Outside)
		return out, nil
	}

	local, err := n.Agent.Endpoints(ctx)
	i := slices.IndexFunc(local, func(e overlay.Endpoint) bool { return e.NetworkID == q.Network && e.Name == q.Workload })
	if i < 0 {
		return out, err
	}
	endpoint := local[i]
	if endpoint.State == overlay.EndpointLost && judge.IsEngines(endpoint) { // the engine knows why
		return out, nil
	}
	if endpoint.State == overlay.EndpointLost {
		out.Absence = &tracing.Absence{
			Container: endpoint.Name, Node: n.Name, Reason: "has lost its network namespace", Code: problem.NamespaceLost,
			Command: shell.Command("heddle attach %s --network %s", endpoint.Name, endpoint.NetworkName),
		}
		return out, nil
	}

	out.IsAttached = true
	e := n.unprobedEnd(endpoint, q.Client, overlay.ProtoPort{Proto: "tcp", Port: q.Port})
	out.Faults = e.workloadFaults()
	if !endpoint.VM && endpoint.Device == nil {
		// A workload that runs others may redirect the port to one of them.
		if e.r.Closed != nil && !n.Kernel.MayRedirect(e.ns()) {
			out.Listener = e.r.Closed
		}
		if s := e.r.firewall(false); hasFix(s) {
			out.Firewall = &s
		}
	}
	if q.IsSlow {
		out.Limit = e.watchLimits(ctx)
	}
	return out, nil
}

// unprobedEnd returns an inspector for a path between a local endpoint and an address. own is the
// endpoint's port.
func (n Node) unprobedEnd(endpoint overlay.Endpoint, other netip.Addr, own overlay.ProtoPort) inspector {
	q := tracing.EndRequest{Endpoint: endpoint.ID, Outside: other, Six: other.Is6(), Own: own}
	r := n.initialState(endpoint, nil, q)
	r.Outside = !r.isInNetwork(other)
	return inspector{Node: n, endpoint: endpoint, q: q, r: &r}
}

// workloadFaults inspects the workload, and returns the faults of its interface and of its route.
func (e inspector) workloadFaults() []tracing.Stage {
	r := e.r
	var err error
	if r.Local.State, err = e.host().LinkState(e.linkNS(), r.Local.Link); err != nil || e.endpoint.Device != nil {
		return nil
	}

	stages := []tracing.Stage{r.link("")}
	if !r.Local.VM {
		e.inspectWorkload()
	}
	isRouteKnown := r.Route != (hostinfo.RouteResult{}) || e.lacksRoute(e.ns(), r.Remote.Addr)
	hasOtherExit := r.Outside && r.Route.Link != "" && r.Route.Link != r.Local.Link
	if !r.Local.VM && r.Remote.Addr.IsValid() && isRouteKnown && !hasOtherExit && !r.isLoopback() {
		stages = append(stages, r.route())
	}
	return slices.DeleteFunc(stages, func(s tracing.Stage) bool { return !isProblem(s) })
}

func (n Node) lacksRoute(ns datapath.NS, to netip.Addr) bool {
	return doctor.LacksRoute(n.Kernel, ns, to)
}

// isEgressGateway reports whether this node translates a network's traffic to an egress IP.
func (n Node) isEgressGateway(network overlay.NetworkID) bool {
	desired := n.Reconciler.Wanted()
	if desired == nil {
		return false
	}
	table, _ := datapath.TableIn[datapath.EgressIPs](desired, namespaceOf(network))
	return slices.ContainsFunc(table.Rules, func(r datapath.EgressRule) bool { return r.Action == datapath.EgressTranslate })
}

// closedPort reads the workload's sockets. It returns nil if the port is open, or they cannot be read.
func (e inspector) closedPort() *tracing.ClosedPort {
	if e.r.Port.Proto != "tcp" && e.r.Port.Proto != "udp" {
		return nil
	}
	sockets, err := e.Kernel.ListenersIn(e.ns(), e.r.Port.Proto)
	if err != nil {
		return nil
	}
	closed := findClosed(sockets, netip.AddrPortFrom(e.r.Local.Addr, e.r.Port.Port))
	closed.IsSingleStack = e.endpoint.IPv4.IsValid() != e.endpoint.IPv6.IsValid()
	closed.LeftBehind = e.LeftBehind(e.endpoint, e.r.Port)
	return closed
}

// findClosed describes a port on which none of the sockets was found to listen. Of the other ports, it
// names only those that anyone in the network could find.
func findClosed(sockets []datapath.Listener, at netip.AddrPort) *tracing.ClosedPort {
	const maxListed = 16
	closed := &tracing.ClosedPort{}
	for _, s := range sockets {
		switch {
		case s.Port() == at.Port():
			closed.Elsewhere = append(closed.Elsewhere, s.AddrPort)
		case s.Accepts(at.Addr()):
			closed.Open = append(closed.Open, s.Port())
		}
	}

	slices.Sort(closed.Open)
	closed.Open = slices.Compact(closed.Open)
	closed.Open = closed.Open[:min(len(closed.Open), maxListed)]
	closed.Elsewhere = closed.Elsewhere[:min(len(closed.Elsewhere), maxListed)]
	return closed
}

// onlyFamily returns the IP version in which a closed port is open at every address, or "".
func onlyFamily(c *tracing.ClosedPort) string {
	for _, at := range c.Elsewhere {
		if addr := at.Addr().Unmap(); addr.IsUnspecified() {
			return familyOf(addr)
		}
	}
	return ""
}

// describeClosed returns a clause that says where a workload listens instead, or "".
func describeClosed(c *tracing.ClosedPort) string {
	if c == nil {
		return ""
	}
	if c.LeftBehind != nil {
		return ", because " + c.LeftBehind.Reason
	}
	if family := onlyFamily(c); family != "" {
		return ", which is open only for " + family
	}
	var sockets []datapath.Listener
	for _, at := range c.Elsewhere {
		sockets = append(sockets, datapath.Listener{AddrPort: at})
	}
	if elsewhere := judge.DescribeListeners(sockets); elsewhere != "" {
		return ", which is open only at " + elsewhere
	}

	var ports []string
	for _, port := range c.Open {
		ports = append(ports, strconv.Itoa(int(port)))
	}
	if len(ports) == 0 {
		return ""
	}
	return fmt.Sprintf(", which listens on port %s", overlay.Several(ports))
}
