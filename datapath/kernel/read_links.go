package kernel

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// fallbackDevices are created by the kernel in every namespace and cannot be deleted.
var fallbackDevices = map[string]bool{
	"tunl0": true, "gre0": true, "gretap0": true, "erspan0": true, "sit0": true,
	"ip6tnl0": true, "ip6gre0": true, "ip_vti0": true, "ip6_vti0": true,
}

// addLink adds a link to the observed state, with the attributes of its kind.
func (r *reader) addLink(
	ns datapath.NS, h *rtnl.Conn, l rtnl.Link, byIndex map[int32]rtnl.Link,
) error {
	row := datapath.LinkState{Up: l.Up, Link: datapath.Link{
		NS: ns, Name: l.Name, Owner: l.Owner(), Kind: datapath.Kind(l.Kind), MAC: l.MAC, MTU: l.MTU,
		Master: byIndex[l.Master].Name, VXLAN: l.VXLAN,
	}}
	if l.Master != 0 {
		row.Port = l.Port
	}

	switch row.Kind {
	case datapath.VLAN, datapath.Macvlan, datapath.IPvlan:
		r.readChild(&row.Link, l)
		row.Up = row.Up || !row.HandoverAddrs.IsEmpty()
	case datapath.VXLAN:
		if err := r.findUnderlay(h, l, &row.Link); err != nil {
			return err
		}
	case datapath.WireGuard:
		if err := r.readWireGuard(h, &row); err != nil {
			return err
		}
	case datapath.Tap:
		if err := r.readTap(h, l, &row.Link); err != nil {
			return err
		}
	case datapath.Veth:
		if want := r.want.links[row.Key()]; want != nil && want.Kind == datapath.Veth {
			if err := r.readPeer(&row, want.Peer, l); err != nil {
				return err
			}
		}
		if row.Peer.Name == "" {
			r.stray[row.Key()] = l
		}
	}

	r.state.Links[row.Key()] = row
	return nil
}

// readTap fills in a tap's attributes, including its veth if it redirects to the desired one.
func (r *reader) readTap(h *rtnl.Conn, l rtnl.Link, row *datapath.Link) error {
	row.Tap = l.Tap
	want := r.want.links[row.Key()]
	if want == nil || want.Kind != datapath.Tap {
		return nil
	}
	joined, err := h.RedirectsBothWays(l, want.Tap.Redirect)
	if joined {
		row.Tap.Redirect = want.Tap.Redirect
	}
	return err
}

// unknownUnderlay stands for an underlay that is neither the desired namespace nor the host's.
var unknownUnderlay = datapath.NS{Path: "elsewhere"}

// findUnderlay fills in the namespace that a VXLAN device uses as its underlay.
func (r *reader) findUnderlay(h *rtnl.Conn, l rtnl.Link, row *datapath.Link) error {
	row.VXLAN.Underlay = unknownUnderlay
	candidates := []datapath.NS{{}}
	if want := r.want.links[row.Key()]; want != nil && want.VXLAN.Underlay != (datapath.NS{}) {
		candidates = []datapath.NS{want.VXLAN.Underlay, {}}
	}

	for _, ns := range candidates {
		underlay, err := r.k.openNamespace(ns)
		if err != nil {
			continue // the underlay is gone
		}
		isOver, err := h.HasPeerIn(l, underlay.File)
		if err != nil {
			return err
		}
		if isOver {
			row.VXLAN.Underlay = ns
			return nil
		}
	}
	return nil
}

// readPeer fills in a veth's peer if it is the desired one.
func (r *reader) readPeer(row *datapath.LinkState, want datapath.Peer, port rtnl.Link) error {
	if want.HandedOver {
		row.Peer = want
		return nil
	}

	h, err := r.k.openNamespace(want.NS)
	if datapath.FaultOf(err) != "" || errors.Is(err, unix.ENOENT) {
		return nil // recreating the link reports the cause, or creates the namespace first
	}
	if err != nil {
		return err
	}

	peer, err := h.LinkByName(want.Name)
	if errors.Is(err, unix.ENODEV) {
		return nil
	}
	if err != nil {
		return err
	}

	isOtherEnd := peer.Kind == string(datapath.Veth) && peer.Index == port.Peer && peer.Peer == port.Index
	isOurs := peer.Ours() || peer.MAC == want.MAC
	if !isOtherEnd || !isOurs {
		return nil
	}

	row.Peer = datapath.Peer{
		NS: want.NS, Name: want.Name, MAC: peer.MAC, MTU: peer.MTU, Owner: peer.Owner(),
	}
	row.Up = row.Up && peer.Up

	err = r.readAddresses(want.NS, h.Conn, map[int32]rtnl.Link{peer.Index: peer}, false)
	if err != nil || !r.want.resolved[want.Key()] {
		return err
	}
	return r.readNeighbors(want.NS, h.Conn, map[int32]string{peer.Index: peer.Name}, false)
}

// matchStrayPeers finds stray veths whose peer occupies the name of a desired interface, so that
// they are deleted before it is created.
func (r *reader) matchStrayPeers() {
	if len(r.stray) == 0 {
		return
	}

	for key, want := range r.want.links {
		if want.Kind != datapath.Veth || r.state.Links[key].Peer.Name != "" {
			continue
		}
		h, err := r.k.openNamespace(want.Peer.NS)
		if err != nil {
			continue // creating the link reports the cause
		}
		peer, err := h.LinkByName(want.Peer.Name)
		if err != nil || !peer.Ours() {
			continue
		}

		for stray, port := range r.stray {
			if peer.Index == port.Peer && peer.Peer == port.Index {
				row := r.state.Links[stray]
				row.Peer = datapath.Peer{
					NS: want.Peer.NS, Name: want.Peer.Name, MAC: peer.MAC, MTU: peer.MTU,
					Owner: peer.Owner(),
				}
				r.state.Links[stray] = row
			}
		}
	}
}
