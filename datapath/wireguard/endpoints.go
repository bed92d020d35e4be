package wireguard

import (
	"net"
	"net/netip"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/heddle-net/heddle/datapath"
)

// SetEndpoints changes the endpoints of a device's peers, and nothing else. choose gets each peer
// with its current endpoint, and returns the new one, or the zero value to keep it.
func (t *Client) SetEndpoints(name string, choose func(datapath.WGPeer) netip.AddrPort) error {
	dev, err := t.Device(name)
	if err != nil {
		return err
	}

	var changes []wgtypes.PeerConfig
	for i := range dev.Peers {
		p := ParsePeer(datapath.NS{}, name, &dev.Peers[i])
		if at := choose(p); at.IsValid() && at != p.Endpoint {
			changes = append(changes, wgtypes.PeerConfig{
				PublicKey:  dev.Peers[i].PublicKey,
				UpdateOnly: true,
				Endpoint:   net.UDPAddrFromAddrPort(at),
			})
		}
	}

	if len(changes) == 0 {
		return nil
	}
	return t.Configure(name, wgtypes.Config{Peers: changes})
}
