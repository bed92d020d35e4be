package wireguard

import (
	"slices"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/heddle-net/heddle/datapath"
)

// RestartHandshake sends a new initiation to a peer that has never had a session. It does nothing to
// any other peer.
//
// WireGuard sends at most one handshake message to a peer in 5 s, so the peer is replaced by a copy,
// which loses the packets that wait for its session. One request does it all, so no reader sees the steps.
func (t *Client) RestartHandshake(name string, peerKey datapath.PublicKey) error {
	key := wgtypes.Key(peerKey)
	dev, err := t.Device(name)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(dev.Peers, func(p wgtypes.Peer) bool { return p.PublicKey == key })
	if i < 0 || !dev.Peers[i].LastHandshakeTime.IsZero() {
		return nil
	}

	peer, sendNow := dev.Peers[i], Keepalive
	return t.Configure(name, wgtypes.Config{Peers: []wgtypes.PeerConfig{
		{PublicKey: key, Remove: true},
		{PublicKey: key, Endpoint: peer.Endpoint, AllowedIPs: peer.AllowedIPs, PersistentKeepaliveInterval: &sendNow},
		{PublicKey: key, UpdateOnly: true, PersistentKeepaliveInterval: &peer.PersistentKeepaliveInterval},
	}})
}
