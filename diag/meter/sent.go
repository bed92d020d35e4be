//go:build linux

package meter

import (
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// SentPackets returns how many packets each local endpoint has sent, as counted by its port on the
// network's bridge. Endpoints without a port are absent. A count restarts if the port is recreated.
func (m *Meter) SentPackets(endpoints []overlay.Endpoint) map[overlay.EndpointID]uint64 {
	sent := make(map[overlay.EndpointID]uint64, len(endpoints))
	ports := map[overlay.NetworkID]map[string]uint64{}
	for i := range endpoints {
		e := &endpoints[i]
		received, isRead := ports[e.NetworkID]
		if !isRead {
			ns := datapath.Namespace{Name: overlay.Network{ID: e.NetworkID}.NamespaceName()}.NS()
			received, _ = m.kernel.ReceivedPackets(ns) // after an error, its endpoints are absent
			ports[e.NetworkID] = received
		}
		if packets, hasPort := received[plan.PortName(e.ID)]; hasPort {
			sent[e.ID] = packets
		}
	}
	return sent
}
