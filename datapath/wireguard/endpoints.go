package wireguard

import (
	"net"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/heddle-net/heddle/datapath"
)

// rejectAfterTime is how long a WireGuard session lasts without a new handshake.
const rejectAfterTime = 180 * time.Second

// SetEndpoints changes the endpoints of a device's peers as choose decides, and nothing else.
func (t *Client) SetEndpoints(name string, choose func(datapath.WGSession) datapath.WGMove) error {
	dev, err := t.Device(name)
	if err != nil {
		return err
	}

	for i := range dev.Peers {
		peer := &dev.Peers[i]
		current := datapath.WGSession{
			WGPeer:      ParsePeer(datapath.NS{}, name, peer),
			Live:        time.Since(peer.LastHandshakeTime).Abs() < rejectAfterTime,
			Handshaking: peer.LastHandshakeTime.IsZero() && peer.ReceiveBytes > 0,
		}
		move := choose(current)
		if !move.To.IsValid() || move.To == current.Endpoint {
			continue
		}

		// Each peer has its own request, because wgctrl drops repeated settings when it splits a large one.
		if err := t.Configure(name, wgtypes.Config{Peers: moveSteps(peer, move)}); err != nil {
			return err
		}
	}
	return nil
}

func moveSteps(peer *wgtypes.Peer, move datapath.WGMove) []wgtypes.PeerConfig {
	steps := []wgtypes.PeerConfig{{PublicKey: peer.PublicKey, UpdateOnly: true, Endpoint: net.UDPAddrFromAddrPort(move.To)}}
	if move.Greet { // WireGuard sends when keepalives are turned on
		for _, interval := range []time.Duration{0, Keepalive, peer.PersistentKeepaliveInterval} {
			steps = append(steps, wgtypes.PeerConfig{PublicKey: peer.PublicKey, UpdateOnly: true, PersistentKeepaliveInterval: &interval})
		}
	}
	return steps
}
