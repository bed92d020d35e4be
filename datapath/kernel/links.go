package kernel

import (
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/wireguard"
)

// writeLink creates or updates a link by calling write.
func (k *Kernel) writeLink(link datapath.Link, write func(datapath.Link) error) error {
	if err := write(link); err != nil {
		return k.explainPort(link, err)
	}

	isUplink := link.Kind == datapath.Veth && link.Master == "" && link.Peer.NS == hostNS
	if isUplink {
		return k.egress.prepareUplink(link.Peer.Name)
	}
	return nil
}

// explainPort adds the process that holds a device's UDP port to an "address in use" error.
func (k *Kernel) explainPort(link datapath.Link, err error) error {
	if err == nil || datapath.FaultOf(err) != "" || !wireguard.IsPortTaken(err) {
		return err
	}

	switch link.Kind {
	case datapath.VXLAN:
		return datapath.Errorf(datapath.Taken,
			"UDP port %d for VXLAN is in use by %s (%w); stop it, or choose another port with `heddle init --data-path-port`",
			link.VXLAN.Port, k.Host.UDPPortUser(link.VXLAN.Port), err)
	case datapath.WireGuard:
		setting := "wireguard-port"
		if link.Name == datapath.DeviceLink {
			setting = "device-port"
		}
		return datapath.Errorf(datapath.Taken,
			"UDP port %d for WireGuard is in use by %s (%w); stop it, or change %s in /etc/heddle/heddle.toml",
			link.WireGuard.Port, k.Host.UDPPortUser(link.WireGuard.Port), err, setting)
	}
	return err
}
