package kernel

import (
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/wireguard"
)

// writeLink creates or updates a link by calling write.
func (k *Kernel) writeLink(l datapath.Link, write func(datapath.Link) error) error {
	if err := write(l); err != nil {
		return k.explainPort(l, err)
	}
	if l.Kind == datapath.Veth && l.Master == "" && l.Peer.NS == (datapath.NS{}) {
		return k.egress.prepareUplink(l.Peer.Name)
	}
	return nil
}

// explainPort adds the process that holds a device's UDP port to an "address in use" error.
func (k *Kernel) explainPort(l datapath.Link, err error) error {
	if err == nil || datapath.FaultOf(err) != "" || !wireguard.IsPortTaken(err) {
		return err
	}
	switch l.Kind {
	case datapath.VXLAN:
		return datapath.Errorf(datapath.Taken,
			"UDP port %d for VXLAN is in use by %s (%w); stop it, or choose another port with `heddle init --data-path-port`", l.VXLAN.Port, k.Host.UDPPortUser(l.VXLAN.Port), err)
	case datapath.WireGuard:
		setting := "wireguard-port"
		if l.Name == datapath.DeviceLink {
			setting = "device-port"
		}
		return datapath.Errorf(datapath.Taken,
			"UDP port %d for WireGuard is in use by %s (%w); stop it, or change %s in /etc/heddle/heddle.toml", l.WireGuard.Port,
			k.Host.UDPPortUser(l.WireGuard.Port), err, setting)
	}
	return err
}
