package kernel

import (
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
	"github.com/heddle-net/heddle/datapath/wireguard"
)

// readWireGuard fills in a WireGuard device and reads its peers. A device whose process does not
// respond is reported as a plain tun device, so that it is recreated.
func (r *reader) readWireGuard(conn *rtnl.Conn, row *datapath.LinkState) error {
	client, err := conn.WireGuard(r.k.wireGuardCommand)
	if err != nil {
		return err
	}
	device, err := client.Device(row.Name)
	if err != nil {
		row.Kind = rtnl.TunKind
		return nil
	}

	row.WireGuard = datapath.WireGuardAttr{
		Key:  datapath.PrivateKey(device.PrivateKey),
		Port: uint16(device.ListenPort),
	}

	if len(device.Peers) > 0 { // an earlier release may have created the device
		r.k.avoidThreadedNAPI(row.Key())
	}
	for i := range device.Peers {
		peer := wireguard.ParsePeer(row.NS, row.Name, &device.Peers[i])
		peer.Owner = row.Owner
		r.state.WGPeers[peer.ID()] = peer
	}
	return nil
}
