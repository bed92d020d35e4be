//go:build linux

package daemon

import (
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// complete adds to a network's row what this node has of it in its kernel.
func (d *Daemon) complete(row *overlay.NetworkRow) {
	d.remark(row)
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

// countConnections adds to rows of services what this node's workloads have begun by their
// addresses, and what --allow-from has judged here. Of a workload that has just gone there is
// nothing to count.
func (d *Daemon) countConnections(all []overlay.ServiceRow) {
	rows := map[string]*overlay.ServiceRow{}
	for i := range all {
		rows[string(all[i].ID)] = &all[i]
	}
	counts, err := d.core.kernel.AllowCounts()
	if err != nil {
		d.core.log.Debug("count who calls published ports", "err", err)
	}
	for service, n := range counts {
		if r := rows[service]; r != nil {
			r.AllowCounts = overlay.AllowCounts(n)
		}
	}
	asked := func(service string) bool { return rows[service] != nil }
	d.countFlows(asked, func(_ string, t datapath.Traffic) {
		backends := rows[t.Service].Backends
		i := slices.IndexFunc(backends, func(r overlay.BackendRow) bool {
			return slices.Contains(r.IPs, t.Backend)
		})
		if i >= 0 {
			backends[i].Connections += t.Flows
		}
	})
}

// eachConnections tells what this node's workloads have begun by the addresses of any service.
func (d *Daemon) eachConnections(each func(place string, t datapath.Traffic)) {
	d.countFlows(func(string) bool { return true }, each)
}

// countFlows tells what this node's workloads have begun by the addresses of the services that are
// asked for, and the place where that was counted.
func (d *Daemon) countFlows(
	asked func(service string) bool, each func(place string, t datapath.Traffic),
) {
	want := d.core.loop.Wanted()
	if want == nil {
		return
	}
	ofAsked := func(all []*datapath.VIP) []*datapath.VIP {
		return slices.DeleteFunc(slices.Clone(all), func(v *datapath.VIP) bool {
			return !asked(v.Service)
		})
	}
	served := map[string][]*datapath.VIP{}
	for _, b := range want.Balancers {
		for _, s := range b.Served {
			served[s.Network] = ofAsked(s.VIPs)
		}
		vips := ofAsked(b.VIPs())
		if len(vips) == 0 {
			continue
		}
		traffic, err := d.core.kernel.Traffic(b.NS, vips)
		if err != nil {
			d.core.log.Debug("count what a workload sends to services",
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
