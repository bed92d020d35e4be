package kernel

import (
	"os"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
	"github.com/heddle-net/heddle/datapath/wireguard"
)

// SetEndpoints changes the endpoints of a WireGuard device's peers, outside the reconciler.
func (k *Kernel) SetEndpoints(ns datapath.NS, link string, choose func(datapath.WGSession) datapath.WGMove) error {
	k.wgPeers.Lock()
	defer k.wgPeers.Unlock()
	return k.withWireGuard(ns, func(c *wireguard.Client) error { return c.SetEndpoints(link, choose) })
}

// HandshakesBegun signals that Apply has made WireGuard send initiations. It supports one receiver.
func (k *Kernel) HandshakesBegun() <-chan struct{} { return k.handshakesBegun }

// RestartHandshake sends a new initiation to a peer that has never had a session, outside the reconciler.
// The peer's settings stay the same.
func (k *Kernel) RestartHandshake(peer datapath.WGPeerKey) error {
	k.wgPeers.Lock()
	defer k.wgPeers.Unlock()
	return k.withWireGuard(peer.NS, func(c *wireguard.Client) error { return c.RestartHandshake(peer.Link, peer.Key) })
}

func (k *Kernel) setWGPeer(op datapath.SetWGPeer) error {
	if err := k.applyToPeer(op); err != nil {
		return err
	}
	k.avoidThreadedNAPI(datapath.LinkKey{NS: op.NS, Name: op.Link})
	return nil
}

// applyToPeer performs an operation on a WireGuard peer.
func (k *Kernel) applyToPeer(op datapath.Op) error {
	k.wgPeers.Lock()
	defer k.wgPeers.Unlock()
	return k.links.Apply(op)
}

// withWireGuard calls fn with a client of its own, so that any goroutine can use it.
func (k *Kernel) withWireGuard(ns datapath.NS, fn func(*wireguard.Client) error) error {
	conn, err := rtnl.Open(k.resolver.Path(ns), ns.Inode)
	if err != nil {
		return err
	}
	defer conn.Close()

	client, err := conn.WireGuard(k.wireGuardCommand)
	if err != nil {
		return err
	}
	return fn(client)
}

// OpenNamespace opens a namespace, so that the caller can create sockets in it.
func (k *Kernel) OpenNamespace(ns datapath.NS) (*os.File, error) { return k.resolver.Open(ns) }
