//go:build linux

package daemon

import (
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// addLocalDetails adds this node's notes, devices and MTU to a network.
func (d *Daemon) addLocalDetails(row *overlay.NetworkRow) {
	d.addHostNotes(row)

	a, err := d.membership.agent()
	if err != nil {
		return
	}
	isSelf := func(p overlay.ParticipantRow) bool { return p.Node == a.Self }
	if !slices.ContainsFunc(row.Participants, isSelf) {
		return
	}
	def, mtu, ok := a.Network(row.ID)
	if !ok || def.HasNoLinks() || def.HasPluginDriver() {
		return
	}

	row.MTU = mtu
	switch {
	case def.Parent() != "":
		row.Device = def.Parent()
	case def.IsOnHostSegment():
		row.Namespace = def.NamespaceName()
		row.Device = plan.SegmentName
	default:
		row.Namespace = def.NamespaceName()
		row.Bridge = plan.BridgeName
		if def.Driver == overlay.DriverOverlay {
			row.Device = plan.DeviceName
		}
	}
}

// countConnections adds this node's counters to services: connections from local workloads to each
// backend, and --allow-from verdicts. Workloads that have just been detached are not counted.
func (d *Daemon) countConnections(services []overlay.ServiceRow) {
	byID := map[string]*overlay.ServiceRow{}
	for i := range services {
		byID[string(services[i].ID)] = &services[i]
	}

	counts, err := d.core.kernel.AllowCounts()
	if err != nil {
		d.core.log.Debug("failed to read source allowlist counters", "err", err)
	}
	for service, n := range counts {
		if row := byID[service]; row != nil {
			row.AllowCounts = overlay.AllowCounts(n)
		}
	}

	selected := func(service string) bool { return byID[service] != nil }
	d.countFlows(selected, func(_ string, t datapath.Traffic) {
		backends := byID[t.Service].Backends
		i := slices.IndexFunc(backends, func(r overlay.BackendRow) bool {
			return slices.Contains(r.IPs, t.Backend)
		})
		if i >= 0 {
			backends[i].Connections += t.Flows
		}
	})
}

// forEachFlowCount is countFlows for all services.
func (d *Daemon) forEachFlowCount(each func(source string, t datapath.Traffic)) {
	d.countFlows(func(string) bool { return true }, each)
}

// countFlows calls each with the connection counts from local workloads to the VIPs of the selected
// services, and with the namespace or network in which they were counted.
func (d *Daemon) countFlows(
	selected func(service string) bool, each func(source string, t datapath.Traffic),
) {
	desired := d.core.reconciler.Wanted()
	if desired == nil {
		return
	}
	selectedVIPs := func(all []*datapath.VIP) []*datapath.VIP {
		return slices.DeleteFunc(slices.Clone(all), func(v *datapath.VIP) bool {
			return !selected(v.Service)
		})
	}

	vipsByNetwork := map[string][]*datapath.VIP{}
	for _, balancer := range desired.Balancers {
		for _, s := range balancer.Networks {
			vipsByNetwork[s.Network] = selectedVIPs(s.VIPs)
		}

		vips := selectedVIPs(balancer.VIPs())
		if len(vips) == 0 {
			continue
		}
		traffic, err := d.core.kernel.Traffic(balancer.NS, vips)
		if err != nil {
			d.core.log.Debug("failed to read a workload's service counters",
				"namespace", balancer.NS.Path, "err", err)
			continue
		}
		for _, t := range traffic {
			each(balancer.NS.Path, t)
		}
	}

	for network, vips := range vipsByNetwork {
		for _, t := range d.core.socketLB.Traffic(network, vips) {
			each(network, t)
		}
	}
}
