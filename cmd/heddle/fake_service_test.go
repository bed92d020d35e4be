package main

import (
	"context"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

func (d fakeCluster) Services(context.Context) ([]overlay.ServiceRow, error) { return d.services, nil }

func (d fakeCluster) Service(_ context.Context, ref string) (overlay.ServiceRow, error) {
	return overlay.FindService(ref, d.services, overlay.ServiceRow.ServiceName)
}

func (d fakeCluster) RemoveService(ctx context.Context, ref string) error {
	_, err := d.Service(ctx, ref)
	return err
}

func (d fakeCluster) CreateService(
	_ context.Context, q overlay.ServiceRequest,
) (row overlay.ServiceRow, err error) {
	if q.Name == "shop" {
		return row, overlay.Errorf(overlay.Exists, "service shop already exists in network blue; choose another name")
	}
	row = overlay.ServiceRow{
		ID: id[overlay.ServiceID]("d9"), Name: q.Name, Network: q.Network, Mode: q.Mode, VIPs: q.VIPs,
		Publish: q.Publish,
	}
	if q.Mode == overlay.ModeVIP && len(q.VIPs) == 0 {
		row.VIPs = []netip.Addr{netip.MustParseAddr("10.64.0.9"), netip.MustParseAddr("fd00:20::9")}
	}
	choosePorts(row.Publish)
	for _, p := range row.Publish {
		if p.Port == 22 {
			row.Kept = []overlay.KeptPort{
				{Node: "alpha", Proto: "tcp", Port: 22, Program: "sshd (PID 812)"},
				{Node: "beta", Proto: "tcp", Port: 22, At: netip.IPv6Loopback()},
			}
		}
	}
	return row, q.Validate()
}

func (d fakeCluster) UpdateService(
	ctx context.Context, ref string, u overlay.ServiceUpdate,
) (overlay.ServiceRow, error) {
	row, err := d.Service(ctx, ref)
	if err != nil {
		return row, err
	}
	spec, err := u.Apply(overlay.ServiceSpec{
		Name: row.Name, Mode: row.Mode, VIPs: row.VIPs, Ports: row.Ports, Publish: row.Publish,
		Selector: row.Selector, Health: row.Health, Labels: row.Labels,
	})
	row.Publish = spec.Publish
	choosePorts(row.Publish)
	return row, err
}

func choosePorts(all []overlay.Publish) {
	for i := range all {
		if all[i].Port == 0 {
			all[i].Port = overlay.FirstDynamicPort + uint16(i)
		}
	}
}

// sampleServices returns services that cover every reason for a backend to be inactive.
func sampleServices() []overlay.ServiceRow {
	ip := netip.MustParseAddr
	backend := func(n, workload, node string, used bool, out, detail string, since time.Duration) overlay.BackendRow {
		nodes := map[string]overlay.NodeID{"alpha": id[overlay.NodeID]("a1"), "beta": id[overlay.NodeID]("b2"), "gamma": id[overlay.NodeID]("b3")}
		b := overlay.BackendRow{Endpoint: id[overlay.EndpointID](n), Workload: workload, Node: node, NodeID: nodes[node], IPs: []netip.Addr{ip("10.64.0.1" + n[1:])}, Used: used, Out: out, Detail: detail}
		if since != 0 {
			b.Since = epoch.Add(-since)
		}
		return b
	}
	shop := []overlay.BackendRow{
		backend("e1", "web1", "alpha", true, "", "", 3*time.Hour),
		backend("e2", "web2", "alpha", false, "unhealthy", "GET /ready: 503 Service Unavailable", 90*time.Second),
		backend("e3", "web3", "beta", false, "leaving", "", 2*time.Second),
		backend("e4", "web4", "beta", false, "draining", "", 0),
		backend("e5", "web5", "gamma", false, "starting", "", 400*time.Millisecond),
		backend("e6", "web6", "gamma", true, "", "", 26*time.Hour),
	}
	shop[0].IPs = append(shop[0].IPs, ip("fd00:20::11"))
	shop[0].Connections = 12
	shop[5].Connections = 1
	return []overlay.ServiceRow{
		{
			ID: id[overlay.ServiceID]("d1"), Name: "shop", NetworkID: id[overlay.NetworkID]("b1"), Network: "blue", Mode: overlay.ModeVIP,
			VIPs: []netip.Addr{ip("10.64.0.5"), ip("fd00:20::5")}, Created: 17, Updated: 19, Backends: shop,
			Ports:    []overlay.ServicePort{{Name: "web", Proto: "tcp", Port: 80, Target: 8080}, {Proto: "udp", Port: 53, Target: 53}},
			Publish:  []overlay.Publish{{Port: 8080, Target: 80, Proto: "tcp", Mode: overlay.PublishIngress}, {Addr: ip("fd00::7"), Port: 53, Target: 53, Proto: "udp", Mode: overlay.PublishLocal}},
			Selector: map[string]string{"tier": "front"}, Labels: map[string]string{"team": "a"},
			Health: overlay.Health{Kind: overlay.HealthHTTP, Path: "/ready", Fall: 3},
		},
		{
			ID: id[overlay.ServiceID]("d2"), Name: "shop", NetworkID: id[overlay.NetworkID]("b4"), Network: "red", Mode: overlay.ModeDNSRR, Created: 18, Updated: 18,
			Backends: []overlay.BackendRow{backend("e7", "web", "beta", true, "suspended", "", 40*time.Second)},
		},
		{
			ID: id[overlay.ServiceID]("d3"), Name: "dns", NetworkID: id[overlay.NetworkID]("b4"), Network: "red", Mode: overlay.ModeVIP, VIPs: []netip.Addr{ip("fd00:30::5")},
			Ports: []overlay.ServicePort{{Proto: "udp", Port: 53, Target: 5353}}, Publish: []overlay.Publish{{Target: 53, Proto: "udp", Mode: overlay.PublishLocal}},
		},
	}
}
