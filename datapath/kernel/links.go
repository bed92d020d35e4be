package kernel

import (
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/wireguard"
)

// writeLink makes or changes a link.
func (k *Kernel) writeLink(l datapath.Link, write func(datapath.Link) error) error {
	if err := write(l); err != nil {
		return k.explainPort(l, err)
	}
	if l.Kind == datapath.Veth && l.Master == "" && l.Peer.NS == (datapath.NS{}) {
		return k.egress.prepareUplink(l.Peer.Name)
	}
	return nil
}

// explainPort names who has the UDP port of a device.
func (k *Kernel) explainPort(l datapath.Link, err error) error {
	if err == nil || datapath.FaultOf(err) != "" || !wireguard.IsPortTaken(err) {
		return err
	}
	switch l.Kind {
	case datapath.VXLAN:
		return datapath.Errorf(datapath.Taken,
			"UDP port %d for VXLAN is taken by %s (%w); end that, or choose another with --data-path-port at init", l.VXLAN.Port, k.Host.Holder(l.VXLAN.Port), err)
	case datapath.WireGuard:
		return datapath.Errorf(datapath.Taken,
			"UDP port %d for WireGuard is taken by %s (%w); end that, or set another wireguard-port in /etc/heddle/heddle.toml", l.WireGuard.Port,
			k.Host.Holder(l.WireGuard.Port), err)
	}
	return err
}
