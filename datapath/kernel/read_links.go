package kernel

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// fallbackDevices are made by the kernel in every namespace and can't be deleted.
var fallbackDevices = map[string]bool{
	"tunl0": true, "gre0": true, "gretap0": true, "erspan0": true, "sit0": true,
	"ip6tnl0": true, "ip6gre0": true, "ip_vti0": true, "ip6_vti0": true,
}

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
		row.Up = row.Up || !row.Handed.IsEmpty()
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
			if err := r.readFarEnd(&row, want.Peer, l); err != nil {
				return err
			}
		}
		if row.Peer.Name == "" {
			r.stray[row.Key()] = l
		}
	}
	r.s.Links[row.Key()] = row
	return nil
}

// readTap fills in a tap's attributes, and its veth if it is joined with the wanted one.
func (r *reader) readTap(h *rtnl.Conn, l rtnl.Link, row *datapath.Link) error {
	row.Tap = l.Tap
	want := r.want.links[row.Key()]
	if want == nil || want.Kind != datapath.Tap {
		return nil
	}
	joined, err := h.AreJoined(l, want.Tap.Redirect)
	if joined {
		row.Tap.Redirect = want.Tap.Redirect
	}
	return err
}

// elsewhere is the underlay of a VXLAN device that is none of those that may be wanted.
var elsewhere = datapath.NS{Path: "elsewhere"}

// findUnderlay fills in which namespace a VXLAN device has as its underlay.
func (r *reader) findUnderlay(h *rtnl.Conn, l rtnl.Link, row *datapath.Link) error {
	row.VXLAN.Underlay = elsewhere
	candidates := []datapath.NS{{}}
	if want := r.want.links[row.Key()]; want != nil && want.VXLAN.Underlay != (datapath.NS{}) {
		candidates = []datapath.NS{want.VXLAN.Underlay, {}}
	}
	for _, ns := range candidates {
		there, err := r.k.in(ns)
		if err != nil {
			continue // the underlay is gone
		}
		over, err := h.LeadsInto(l, there.File)
		if err != nil {
			return err
		}
		if over {
			row.VXLAN.Underlay = ns
			return nil
		}
	}
	return nil
}

// readFarEnd fills in the peer where the wanted one is this link's far end.
func (r *reader) readFarEnd(row *datapath.LinkState, want datapath.Peer, near rtnl.Link) error {
	if want.Handed {
		row.Peer = want
		return nil
	}
	h, err := r.k.in(want.NS)
	if datapath.FaultOf(err) != "" || errors.Is(err, unix.ENOENT) {
		return nil // making it again tells why, or makes the namespace first
	}
	if err != nil {
		return err
	}
	far, err := h.LinkByName(want.Name)
	if errors.Is(err, unix.ENODEV) {
		return nil
	}
	if err != nil {
		return err
	}
	proven := far.Ours() || far.MAC == want.MAC
	if far.Kind != string(datapath.Veth) || far.Index != near.Peer || far.Peer != near.Index ||
		!proven {
		return nil
	}
	row.Peer = datapath.Peer{
		NS: want.NS, Name: want.Name, MAC: far.MAC, MTU: far.MTU, Owner: far.Owner(),
	}
	row.Up = row.Up && far.Up
	err = r.readAddresses(want.NS, h.Conn, map[int32]rtnl.Link{far.Index: far}, false)
	if err != nil || !r.want.resolved[want.Key()] {
		return err
	}
	return r.readNeighbors(want.NS, h.Conn, map[int32]string{far.Index: far.Name}, false)
}

// claimFarEnds finds the near ends of interfaces that stand where a wanted one is missing,
// so that they are deleted before it is made.
func (r *reader) claimFarEnds() {
	if len(r.stray) == 0 {
		return
	}
	for key, want := range r.want.links {
		if want.Kind != datapath.Veth || r.s.Links[key].Peer.Name != "" {
			continue
		}
		h, err := r.k.in(want.Peer.NS)
		if err != nil {
			continue // making it tells why
		}
		far, err := h.LinkByName(want.Peer.Name)
		if err != nil || !far.Ours() {
			continue
		}
		for stray, near := range r.stray {
			if far.Index == near.Peer && far.Peer == near.Index {
				row := r.s.Links[stray]
				row.Peer = datapath.Peer{
					NS: want.Peer.NS, Name: want.Peer.Name, MAC: far.MAC, MTU: far.MTU,
					Owner: far.Owner(),
				}
				r.s.Links[stray] = row
			}
		}
	}
}
