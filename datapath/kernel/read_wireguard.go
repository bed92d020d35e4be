package kernel

import (
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
	"github.com/heddle-net/heddle/datapath/wireguard"
)

// rejectAfterTime is how long a WireGuard session lasts without a new handshake.
const rejectAfterTime = 180 * time.Second

// readWireGuard fills in a WireGuard device and reads its peers. A device whose process does not
// respond is reported as a plain tun device, so that it is recreated.
func (r *reader) readWireGuard(h *rtnl.Conn, row *datapath.LinkState) error {
	client, err := h.WireGuard(r.k.wireguard)
	if err != nil {
		return err
	}
	device, err := client.Device(row.Name)
	if err != nil {
		row.Kind = rtnl.TunKind
		return nil
	}

	row.WireGuard = datapath.WireGuardAttr{
		Key: datapath.PrivateKey(device.PrivateKey), Port: uint16(device.ListenPort),
	}
	for i := range device.Peers {
		p := datapath.WGPeerState{WGPeer: wireguard.ParsePeer(row.NS, row.Name, &device.Peers[i])}
		p.Owner = row.Owner
		p.Live = time.Since(device.Peers[i].LastHandshakeTime) < rejectAfterTime
		r.state.WGPeers[p.ID()] = p
	}
	return nil
}
