package hostinfo

import (
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
	"github.com/heddle-net/heddle/datapath/wireguard"
)

// Session is the state of one peer of a WireGuard device.
type Session struct {
	Link      string             // device name
	Own       datapath.PublicKey // the device's key
	Key       datapath.PublicKey // the peer's key
	Address   netip.Addr         // the peer's, inside the tunnel
	Endpoint  netip.AddrPort
	Handshake time.Time // latest handshake, or zero
	Received  uint64    // bytes
	Sent      uint64
	Routed    bool // the peer's address is routed through this device
}

// Sessions returns the peers of heddle's WireGuard devices in a namespace, or nil if the namespace
// does not exist.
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

func (h *Host) sessionsIn(c *rtnl.Conn) (sessions []Session, err error) {
	client, err := c.WireGuard(h.wireguard)
	if err != nil {
		return nil, err
	}
	links, err := c.Links()
	if err != nil {
		return nil, err
	}

	for _, link := range links {
		if link.Kind != string(datapath.WireGuard) || !link.Ours() {
			continue
		}
		device, err := client.Device(link.Name)
		if err != nil {
			return nil, err
		}

		for i := range device.Peers {
			peer := &device.Peers[i]
			parsed := wireguard.ParsePeer(datapath.NS{}, link.Name, peer)
			// The lookup fails if the address is unreachable.
			route, _ := c.RouteTo(parsed.Address)
			sessions = append(sessions, Session{
				Link:      link.Name,
				Own:       datapath.PublicKey(device.PublicKey),
				Key:       datapath.PublicKey(peer.PublicKey),
				Address:   parsed.Address,
				Endpoint:  parsed.Endpoint,
				Handshake: peer.LastHandshakeTime,
				Received:  uint64(peer.ReceiveBytes),
				Sent:      uint64(peer.TransmitBytes),
				Routed:    route.Link == link.Index,
			})
		}
	}
	return sessions, nil
}
