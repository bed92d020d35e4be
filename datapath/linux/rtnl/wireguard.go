package rtnl

import (
	"errors"
	"net"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/wireguard"
)

// TunKind is the link kind of a userspace WireGuard device.
const TunKind = "tun"

// WireGuard returns a client for the WireGuard devices in the namespace.
func (h *Conn) WireGuard(command []string) (t *wireguard.Client, err error) {
	if h.wgClient == nil {
		h.wgClient, err = wireguard.Dial(h.File, command)
	}
	return h.wgClient, err
}

// addWireGuard creates a kernel WireGuard device, or a userspace one if the kernel lacks support.
// In both cases the UDP socket is in the host's namespace.
func (w *Writer) addWireGuard(l datapath.Link) error {
	h, err := w.connTo(l.NS)
	if err != nil {
		return err
	}
	host, err := w.connTo(datapath.NS{})
	if err != nil {
		return err
	}

	delete(h.index, l.Name)
	if !w.UserspaceWireGuard {
		err = h.addFrom(host, &netlink.Wireguard{LinkAttrs: linkAttrs(l.Name, datapath.MAC{}, 0)})
	}
	if w.UserspaceWireGuard || errors.Is(err, unix.EOPNOTSUPP) {
		err = w.startWireGuard(l, host, h)
	}
	if err != nil {
		return err
	}
	return w.setWireGuard(l)
}

func (w *Writer) startWireGuard(l datapath.Link, host, h *Conn) error {
	if err := wireguard.RemoveOrphan(w.command, l.Name); err != nil {
		return err
	}
	return wireguard.Start(w.command, host.File, h.File, l.Name)
}

// setWireGuard updates a device. It writes only what differs, because writing the port makes a
// userspace device rebind its socket.
func (w *Writer) setWireGuard(l datapath.Link) error {
	h, err := w.connTo(l.NS)
	if err != nil {
		return err
	}
	if err := h.changeLink(l.Name, l.MAC, l.MTU, nil); err != nil {
		return err
	}
	if err := h.writeLink(l); err != nil {
		return err
	}
	if err := w.disableCostlyOffloads(h, l); err != nil {
		return err
	}

	client, err := h.WireGuard(w.command)
	if err != nil {
		return err
	}
	have, err := client.Device(l.Name)
	if err != nil {
		return err
	}

	var config wgtypes.Config
	if key := wgtypes.Key(l.WireGuard.Key); have.PrivateKey != key {
		config.PrivateKey = &key
	}
	if port := int(l.WireGuard.Port); have.ListenPort != port {
		config.ListenPort = &port
	}
	if config.PrivateKey == nil && config.ListenPort == nil {
		return nil
	}
	return client.Configure(l.Name, config)
}

// DelWireGuard deletes a device. Its UDP port is free when DelWireGuard returns.
func (w *Writer) DelWireGuard(h *Conn, name string) error {
	p, found := wireguard.Find(name)
	if err := h.delLinkNamed(name); err != nil {
		return err
	}
	if found && p.Ours(w.command, name) {
		return p.WaitOrKill()
	}
	return nil
}

// setWGPeer adds or updates a peer, and starts a handshake if the device is up.
func (w *Writer) setWGPeer(p datapath.WGPeer) error {
	peer := wgtypes.PeerConfig{
		PublicKey:                   wgtypes.Key(p.Key),
		PresharedKey:                &wgtypes.Key{},
		PersistentKeepaliveInterval: new(time.Duration),
		ReplaceAllowedIPs:           true,
	}
	for _, a := range []netip.Addr{p.Address, p.Address6} {
		if a.IsValid() {
			peer.AllowedIPs = append(peer.AllowedIPs, *ipNet(netip.PrefixFrom(a, a.BitLen())))
		}
	}
	if p.Endpoint.IsValid() {
		peer.Endpoint = net.UDPAddrFromAddrPort(p.Endpoint)
	}

	if err := w.configurePeers(p.NS, p.Link, peer); err != nil {
		return err
	}
	if p.Keepalive { // WireGuard sends one at once, because they were off
		return w.setKeepalives(p.NS, p.Link, wireguard.Keepalive, peer.PublicKey)
	}
	if p.Link == datapath.DeviceLink {
		return nil
	}
	return w.beginSessions(p.NS, p.Link, peer.PublicKey)
}

// beginSessions starts handshakes with peers that have no persistent keepalive. A handshake sent
// before the other side knows the sender is lost, and is retried only after 5 s, so the side that
// learns of its peer last starts a new one. Briefly enabling the keepalive makes WireGuard send at
// once.
func (w *Writer) beginSessions(ns datapath.NS, link string, peers ...wgtypes.Key) error {
	if err := w.setKeepalives(ns, link, wireguard.Keepalive, peers...); err != nil {
		return err
	}
	return w.setKeepalives(ns, link, 0, peers...)
}

func (w *Writer) setKeepalives(ns datapath.NS, link string, interval time.Duration, peers ...wgtypes.Key) error {
	var configs []wgtypes.PeerConfig
	for _, key := range peers {
		configs = append(configs, wgtypes.PeerConfig{PublicKey: key, UpdateOnly: true, PersistentKeepaliveInterval: &interval})
	}
	return w.configurePeers(ns, link, configs...)
}

// upWireGuard starts handshakes with the peers of a device that has just come up.
func (w *Writer) upWireGuard(h *Conn, l datapath.Link) error {
	if l.Name == datapath.DeviceLink {
		return nil // laptops and phones always start the handshake
	}

	client, err := h.WireGuard(w.command)
	if err != nil {
		return err
	}
	d, err := client.Device(l.Name)
	if err != nil {
		return err
	}

	var peers []wgtypes.Key
	for _, p := range d.Peers {
		if p.PersistentKeepaliveInterval == 0 {
			peers = append(peers, p.PublicKey)
		}
	}
	return w.beginSessions(l.NS, l.Name, peers...)
}

func (w *Writer) delWGPeer(p datapath.WGPeer) error {
	return IgnoreNotFound(w.configurePeers(p.NS, p.Link, wgtypes.PeerConfig{
		PublicKey: wgtypes.Key(p.Key), Remove: true, UpdateOnly: true,
	}))
}

// configurePeers updates the given peers without affecting the sessions of others.
func (w *Writer) configurePeers(ns datapath.NS, link string, peers ...wgtypes.PeerConfig) error {
	h, err := w.connTo(ns)
	if err != nil {
		return err
	}
	client, err := h.WireGuard(w.command)
	if err != nil {
		return err
	}
	return client.Configure(link, wgtypes.Config{Peers: peers})
}
