package plan

import (
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// Clients returns where this node's connections enter an overlay network.
func (v View) Clients(id overlay.NetworkID) datapath.Clients {
	n := v.Networks[id]
	c := datapath.Clients{NS: datapath.Namespace{Name: n.NamespaceName()}.NS(), Gateway: GatewayMAC}
	if !n.Internal {
		c.Uplink = datapath.ClientUplink{Link: UplinkName, HostLink: UplinkHostName(id), Pools: UplinkPools()}
		c.Uplink.MAC, c.Uplink.HostMAC = vethMACs(id)
	}

	for i := range v.Local {
		e := &v.Local[i]
		awaitsNamespace := e.HandoverName != "" && e.Namespace.Inode == 0
		if e.Network != id || awaitsNamespace {
			continue
		}
		c.Ports = append(c.Ports, datapath.ClientPort{
			Link: PortName(e.ID), MAC: datapath.MAC(e.MAC), IPs: e.IPs, NS: e.Namespace,
			Opaque: e.Namespace.IsVM() || e.IsDevice(),
		})
	}
	return c
}
