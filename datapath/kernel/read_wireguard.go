package kernel

import (
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
	"github.com/heddle-net/heddle/datapath/wireguard"
)

// live is WireGuard's reject-after-time: a session without a handshake since is dead.
const live = 180 * time.Second

// readWireGuard completes the row of a device and reads its peers. One whose process does not
// answer is not what is wanted.
func (r *reader) readWireGuard(h *rtnl.Conn, row *datapath.LinkState) error {
	t, err := h.WireGuard(r.k.wireguard)
	if err != nil {
		return err
	}
	d, err := t.Device(row.Name)
	if err != nil {
		row.Kind = rtnl.TunKind
		return nil
	}
	row.WireGuard = datapath.WireGuardAttr{
		Key: datapath.PrivateKey(d.PrivateKey), Port: uint16(d.ListenPort),
	}
	for i := range d.Peers {
		p := datapath.WGPeerState{WGPeer: wireguard.ParsePeer(row.NS, row.Name, &d.Peers[i])}
		p.Owner, p.Live = row.Owner, time.Since(d.Peers[i].LastHandshakeTime) < live
		r.s.WGPeers[p.ID()] = p
	}
	return nil
}
