package rtnl

import (
	"errors"
	"net"
	"time"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/wireguard"
)

const (
	TunKind = "tun" // of a device whose packets a process carries
)

func newWireGuard(name string) *netlink.Message {
	m := netlink.Request(unix.RTM_NEWLINK, unix.NLM_F_CREATE|unix.NLM_F_EXCL, ifinfo(0, 0, 0)).
		Str(unix.IFLA_IFNAME, name)
	return m.Nest(unix.IFLA_LINKINFO, func() {
		m.Str(unix.IFLA_INFO_KIND, string(datapath.WireGuard))
	})
}

// WireGuard speaks with the namespace's devices.
func (h *Conn) WireGuard(command []string) (t *wireguard.Client, err error) {
	if h.tunnels == nil {
		h.tunnels, err = wireguard.Dial(h.File, command)
	}
	return h.tunnels, err
}

// addWireGuard makes a device by the kernel, or where it has none by a process. In both cases the
// UDP socket is in the host's namespace.
func (w *Writer) addWireGuard(l datapath.Link) error {
	h, err := w.in(l.NS)
	if err != nil {
		return err
	}
	host, err := w.in(datapath.NS{})
	if err != nil {
		return err
	}
	delete(h.index, l.Name)
	if !w.UserspaceWireGuard {
		err = addFrom(host, h, l.Name, newWireGuard(l.Name).U32(unix.IFLA_NET_NS_FD, uint32(h.File.Fd())))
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
	if err := wireguard.Orphan(w.command, l.Name); err != nil {
		return err
	}
	pid, err := wireguard.Start(w.command, host.File, h.File, l.Name)
	if err == nil {
		w.children = append(w.children, pid)
	}
	return err
}

// Reap takes note of processes of WireGuard devices that have ended, and says which run.
func (w *Writer) Reap() (running []int) {
	for _, pid := range w.children {
		if ended, err := unix.Wait4(pid, nil, unix.WNOHANG, nil); ended == 0 && err == nil {
			running = append(running, pid)
		}
	}
	w.children = running
	return running
}

// setWireGuard writes what differs alone: a port that is written makes a process bind again.
func (w *Writer) setWireGuard(l datapath.Link) error {
	h, err := w.in(l.NS)
	if err != nil {
		return err
	}
	if err := h.change(l.Name, l.MAC, l.MTU, nil); err != nil {
		return err
	}
	if err := writeLink(h, l); err != nil {
		return err
	}
	t, err := h.WireGuard(w.command)
	if err != nil {
		return err
	}
	have, err := t.Device(l.Name)
	if err != nil {
		return err
	}
	var c wgtypes.Config
	if key := wgtypes.Key(l.WireGuard.Key); have.PrivateKey != key {
		c.PrivateKey = &key
	}
	if port := int(l.WireGuard.Port); have.ListenPort != port {
		c.ListenPort = &port
	}
	if c.PrivateKey == nil && c.ListenPort == nil {
		return nil
	}
	return t.Configure(l.Name, c)
}

// DelWireGuard deletes a device. When it returns, its port is free.
func (w *Writer) DelWireGuard(h *Conn, name string) error {
	p, there := wireguard.Find(name)
	delete(h.index, name)
	if err := Gone(h.Do(netlink.Request(unix.RTM_DELLINK, 0, ifinfo(0, 0, 0)).
		Str(unix.IFLA_IFNAME, name))); err != nil {
		return err
	}
	defer w.Reap()
	if there && p.Ours(w.command, name) {
		return p.End()
	}
	return nil
}

// setWGPeer also begins a session, where the device is up.
func (w *Writer) setWGPeer(p datapath.WGPeer) error {
	interval := time.Duration(0)
	if p.Keepalive {
		interval = wireguard.Keepalive
	}
	bits := p.Address.BitLen()
	row := wgtypes.PeerConfig{
		PublicKey: wgtypes.Key(p.Key), PresharedKey: &wgtypes.Key{},
		PersistentKeepaliveInterval: &interval, ReplaceAllowedIPs: true,
		AllowedIPs: []net.IPNet{{IP: p.Address.AsSlice(), Mask: net.CIDRMask(bits, bits)}},
	}
	if p.Endpoint.IsValid() {
		row.Endpoint = net.UDPAddrFromAddrPort(p.Endpoint)
	}
	if err := w.configurePeers(p.NS, p.Link, row); err != nil || p.Keepalive {
		return err
	}
	return w.beginSessions(p.NS, p.Link, row.PublicKey)
}

// beginSessions begins sessions with peers that are not kept alive. Packets that one side has sent
// before the other knew it are lost, and it would try again after 5 s only: the side that comes to
// know the other later makes up for it. What WireGuard sends at once is a keepalive that is turned
// on.
func (w *Writer) beginSessions(ns datapath.NS, link string, peers ...wgtypes.Key) error {
	for _, interval := range []time.Duration{wireguard.Keepalive, 0} {
		var rows []wgtypes.PeerConfig
		for _, key := range peers {
			rows = append(rows, wgtypes.PeerConfig{
				PublicKey: key, UpdateOnly: true, PersistentKeepaliveInterval: &interval,
			})
		}
		if err := w.configurePeers(ns, link, rows...); err != nil {
			return err
		}
	}
	return nil
}

// upWireGuard begins the sessions of a device that is up now.
func (w *Writer) upWireGuard(h *Conn, l datapath.Link) error {
	t, err := h.WireGuard(w.command)
	if err != nil {
		return err
	}
	d, err := t.Device(l.Name)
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
	return Gone(w.configurePeers(p.NS, p.Link, wgtypes.PeerConfig{
		PublicKey: wgtypes.Key(p.Key), Remove: true, UpdateOnly: true,
	}))
}

// configurePeers changes some peers. The sessions of others stay.
func (w *Writer) configurePeers(ns datapath.NS, link string, rows ...wgtypes.PeerConfig) error {
	h, err := w.in(ns)
	if err != nil {
		return err
	}
	t, err := h.WireGuard(w.command)
	if err != nil {
		return err
	}
	return t.Configure(link, wgtypes.Config{Peers: rows})
}
