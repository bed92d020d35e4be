package hostinfo

import (
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
	"github.com/heddle-net/heddle/datapath/wireguard"
)

// Session is what a WireGuard device has with a peer.
type Session struct {
	Link      string             // the device
	Own       datapath.PublicKey // the device's
	Key       datapath.PublicKey // the peer's
	Handshake time.Time          // the last one; zero is none
	Received  uint64             // bytes
	Sent      uint64
	Routed    bool // what is for the peer's address goes by this device
}

// Sessions are those of the WireGuard devices of a namespace as they are now; of one that is not
// there, none. Any goroutine may ask.
func (h *Host) Sessions(ns datapath.NS) ([]Session, error) {
	c, err := h.open(ns)
	if datapath.FaultOf(err) == datapath.NoNamespace {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return h.sessionsIn(c)
}

func (h *Host) sessionsIn(c *rtnl.Conn) (out []Session, err error) {
	t, err := c.WireGuard(h.wireguard)
	if err != nil {
		return nil, err
	}
	links, err := c.Links()
	if err != nil {
		return nil, err
	}
	for _, l := range links {
		if l.Kind != string(datapath.WireGuard) || !l.Ours() {
			continue
		}
		d, err := t.Device(l.Name)
		if err != nil {
			return nil, err
		}
		for i := range d.Peers {
			p := &d.Peers[i]
			// there is none to an unreachable address
			way, _ := c.RouteTo(wireguard.ParsePeer(datapath.NS{}, l.Name, p).Address)
			out = append(out, Session{
				Link: l.Name, Own: datapath.PublicKey(d.PublicKey),
				Key: datapath.PublicKey(p.PublicKey), Handshake: p.LastHandshakeTime,
				Received: uint64(p.ReceiveBytes), Sent: uint64(p.TransmitBytes),
				Routed: way.Link == l.Index,
			})
		}
	}
	return out, nil
}
