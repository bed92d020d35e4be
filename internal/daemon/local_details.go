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
	if err != nil || !slices.ContainsFunc(row.Participants, func(p overlay.ParticipantRow) bool {
		return p.Node == a.Self
	}) {
		return
	}
	def, mtu, ok := a.Network(row.ID)
	switch {
	case !ok || def.HasNoLinks() || def.HasPluginDriver():
	case def.Parent() != "":
		row.Device, row.MTU = def.Parent(), mtu
	case def.IsOnHostSegment():
		row.Namespace, row.Device, row.MTU = def.NamespaceName(), plan.SegmentName, mtu
	default:
		row.Namespace, row.Bridge, row.MTU = def.NamespaceName(), plan.BridgeName, mtu
		if def.Driver == overlay.DriverOverlay {
			row.Device = plan.DeviceName
		}
	}
}

// countConnections adds this node's counters to services: connections from local workloads to each
// backend, and --allow-from verdicts. Workloads that have just been detached are not counted.
func (d *Daemon) countConnections(all []overlay.ServiceRow) {
	rows := map[string]*overlay.ServiceRow{}
	for i := range all {
		rows[string(all[i].ID)] = &all[i]
	}
	counts, err := d.core.kernel.AllowCounts()
	if err != nil {
		d.core.log.Debug("failed to read source allowlist counters", "err", err)
	}
	for service, n := range counts {
		if r := rows[service]; r != nil {
			r.AllowCounts = overlay.AllowCounts(n)
		}
	}
	selected := func(service string) bool { return rows[service] != nil }
	d.countFlows(selected, func(_ string, t datapath.Traffic) {
		backends := rows[t.Service].Backends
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
	want := d.core.loop.Wanted()
	if want == nil {
		return
	}
	selectedVIPs := func(all []*datapath.VIP) []*datapath.VIP {
		return slices.DeleteFunc(slices.Clone(all), func(v *datapath.VIP) bool {
			return !selected(v.Service)
		})
	}
	served := map[string][]*datapath.VIP{}
	for _, b := range want.Balancers {
		for _, s := range b.Networks {
			served[s.Network] = selectedVIPs(s.VIPs)
		}
		vips := selectedVIPs(b.VIPs())
		if len(vips) == 0 {
			continue
		}
		traffic, err := d.core.kernel.Traffic(b.NS, vips)
		if err != nil {
			d.core.log.Debug("failed to read a workload's service counters",
				"namespace", b.NS.Path, "err", err)
			continue
		}
		for _, t := range traffic {
			each(b.NS.Path, t)
		}
	}
	for network, vips := range served {
		for _, t := range d.core.sockets.Traffic(network, vips) {
			each(network, t)
		}
	}
}
