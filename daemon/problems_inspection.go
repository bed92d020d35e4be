//go:build linux

package daemon

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/diag/doctor"
	"github.com/heddle-net/heddle/diag/inspection"
	"github.com/heddle-net/heddle/diag/judge"
	"github.com/heddle-net/heddle/diag/problems"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/flows"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/problem"
)

// inspectionDepth says how much a reading of the problems may cost.
type inspectionDepth = inspection.Need

const (
	prompt   = inspection.Prompt // for a scrape
	paced    = inspection.Paced  // for a reading that nobody has asked for
	recent   = inspection.Recent // it may use what was read from the kernel a few seconds ago
	thorough = inspection.Fresh  // it reads everything again, and the sockets of every workload
)

// scrapedProblems returns the function with which a scrape reads the problems, and starts its task.
func (d *Daemon) scrapedProblems() func(context.Context) []problem.Problem {
	scraped := make(chan struct{}, 1)
	d.tasks.start("problems between scrapes", func(ctx context.Context) error {
		inspection.BetweenScrapes(ctx, scraped, func() { d.readProblems(ctx, paced) })
		return nil
	})

	return func(ctx context.Context) []problem.Problem {
		select {
		case scraped <- struct{}{}:
		default:
		}
		return d.readProblems(ctx, prompt).Problems
	}
}

// inspect reports what only the kernel or the host's files show. It sends no packets.
func (d *Daemon) inspect(ctx context.Context, v nodeView, depth inspectionDepth) []problem.Problem {
	needsFirewall := depth < recent && len(v.endpoints) > 0 // see memberWorkloadProblems
	read := func() []problem.Problem {
		if needsFirewall {
			d.firewallProblems(v)
		}
		workloads := judge.Workloads(v.endpoints, v.zones)
		desired := cmp.Or(d.core.reconciler.Wanted(), &datapath.Config{})
		return slices.Concat(
			doctor.Inspect(d.doctorInput(), v.endpoints),
			d.core.resolver.Problems(),
			d.inspectWorkloads(v, workloads, desired),
			d.inspectNameServers(workloads),
			d.inspectHost(v, desired),
			d.inspectDenials(v, desired),
			d.policyBypasses(context.WithoutCancel(ctx)), // later readers share the result
		)
	}

	found := d.problems.inspection.Get(ctx, depth, read)
	isExcluded := v.member != nil && d.exclusion() != nil
	if firewall := d.problems.firewall.Load(); needsFirewall && firewall != nil && !isExcluded {
		return slices.Concat(found, *firewall)
	}
	if depth == thorough {
		return slices.Concat(found, d.inspectOtherListeners(v, judge.Workloads(v.endpoints, v.zones)))
	}
	return found
}

func (d *Daemon) inspectWorkloads(v nodeView, workloads []judge.Workload, desired *datapath.Config) (all []problem.Problem) {
	translated := map[datapath.Owner][]datapath.SNAT{}
	for _, ports := range datapath.TablesOf[datapath.PublishedPorts](desired) {
		translated[ports.Owner] = ports.Workloads.Sources
	}

	arrived := d.problems.arrivals.Observe(v.now, d.core.resolver.Table())
	for _, w := range workloads {
		all = append(all, slices.Concat(w.Routes(), w.ClosedPorts(), w.GatewayAsClient(translated[datapath.Owner(w.NetworkID)]))...)
		if at, known := arrived[w.ID]; !known || v.now.Sub(at) < problems.SettleTime {
			continue
		}

		for _, p := range d.withListeners(w, func(l judge.Listeners) []problem.Problem { return w.NotListening(l, d.leftBehind) }) {
			if d.core.kernel.MayRedirect(datapath.NS{Path: w.Namespace}) { // as a container that runs others does
				p.Text, p.Severity = p.Text+", but its own firewall may redirect the port", problem.Advice
			}
			all = append(all, p)
		}
	}
	return all
}

func (d *Daemon) inspectOtherListeners(v nodeView, workloads []judge.Workload) (all []problem.Problem) {
	isHeddles := map[netip.Addr]bool{}
	for _, e := range v.endpoints {
		for _, a := range append([]netip.Addr{e.IPv4.Addr(), e.IPv6.Addr()}, e.Allow.Addresses...) {
			isHeddles[a] = true
		}
	}
	for _, w := range workloads {
		all = append(all, d.withListeners(w, func(l judge.Listeners) []problem.Problem { return w.ListensOnBridge(l, isHeddles) })...)
	}
	return all
}

// withListeners runs a check on a workload's sockets, if they can be read.
func (d *Daemon) withListeners(w judge.Workload, check func(judge.Listeners) []problem.Problem) []problem.Problem {
	if w.VM || w.Device != nil {
		return nil
	}

	var err error
	byProto := map[string][]datapath.Listener{}
	found := check(func(proto string) []datapath.Listener {
		if _, isRead := byProto[proto]; !isRead && err == nil {
			byProto[proto], err = d.core.kernel.ListenersIn(datapath.NS{Path: w.Namespace}, proto)
		}
		return byProto[proto]
	})

	switch {
	case err == nil:
		return found
	case datapath.FaultOf(err) == datapath.NoNamespace: // it has just exited
		return nil
	}
	return []problem.Problem{notChecked("the sockets of "+w.Name, err).As(problem.Advice)}
}

func notChecked(what string, err error) problem.Problem {
	return problem.New(problem.NotChecked, thisNode, "failed to read %s: %s", what, oneLine(err))
}

// oneLine returns the text of an error, which may join several, on a single line.
func oneLine(err error) string { return strings.ReplaceAll(err.Error(), "\n", "; ") }

func (d *Daemon) inspectNameServers(workloads []judge.Workload) []problem.Problem {
	if !d.core.upstreams.AreConfigured() { // a restart would not help
		return nil
	}

	hasEgress := map[string]bool{}
	for _, w := range workloads {
		hasEgress[w.Name] = hasEgress[w.Name] || !w.Network.Internal
	}
	return d.engines.WithoutNameServers(hasEgress)
}

// inspectHost reads the host's routes and rules that get in the way of its networks.
func (d *Daemon) inspectHost(v nodeView, desired *datapath.Config) (all []problem.Problem) {
	if desired.Egress == (datapath.Egress{}) {
		return nil
	}

	foreign, err := d.core.kernel.RoutesOfOthers()
	if err != nil {
		all = append(all, notChecked("the host's routes", err))
	}
	routes := make([]judge.Route, len(foreign))
	for i, r := range foreign {
		routes[i] = judge.Route(r)
	}
	for _, z := range v.zones {
		all = append(all, judge.RouteOverlaps(&z.Network, routes)...)
	}

	if len(v.endpoints) == 0 { // it only forwards ingress ports; see memberWorkloadProblems
		all = append(all, d.firewallProblems(v)...)
	}
	rules, _ := d.core.kernel.UplinkProblems(plan.Egress()) // firewallProblems reports a failure
	for _, r := range rules {
		all = append(all, problem.New(problem.UplinkRejected, thisNode,
			"%s, so it cannot reach its own published ports, and may not reply to workloads", r.Summary()).
			Fix("run `%s`, and save the ruleset", r.Remedy.Command))
	}
	return all
}

// inspectDenials reports the masqueraded clients that policies have denied.
func (d *Daemon) inspectDenials(v nodeView, desired *datapath.Config) (all []problem.Problem) {
	if v.agent == nil {
		return nil
	}
	all = judge.DeniedAsHost(v.now, d.core.flows.Read(v.agent.Self, flows.Query{Denied: true}).Flows, v.zones)

	var denied uint64
	table, hasFilters := datapath.TableIn[datapath.MasqueradedClients](desired, datapath.NS{})
	if hasFilters {
		denied, _ = d.core.kernel.MasqueradedDenied() // the reconciler reports a table that it cannot read
	}
	if !d.problems.masqueraded.Observe(v.now, table.Filters, denied) {
		return all
	}

	clients := "CLIENT_SUBNET"
	if isTailscale, _ := d.core.kernel.HasNATRules(doctor.TailscaleNATChain); isTailscale {
		clients = "100.64.0.0/10"
	}
	for _, ports := range datapath.TablesOf[datapath.PublishedPorts](desired) {
		if z := v.zones[overlay.NetworkID(ports.Owner)]; z != nil {
			all = append(all, judge.DeniedByOwnAddress(table.Filters, z, slices.Concat(ports.Workloads.Ports, ports.Services.Ports), clients)...)
		}
	}
	return all
}
