package kernel

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
	"github.com/heddle-net/heddle/internal/shortage"
)

// fallbackDevices are created by the kernel in every namespace and cannot be deleted.
var fallbackDevices = map[string]bool{
	"tunl0": true, "gre0": true, "gretap0": true, "erspan0": true, "sit0": true,
	"ip6tnl0": true, "ip6gre0": true, "ip_vti0": true, "ip6_vti0": true,
}

// observedLink returns the attributes that links of all kinds have.
func observedLink(ns datapath.NS, link rtnl.Link) datapath.Link {
	return datapath.Link{
		NS:    ns,
		Name:  link.Name,
		Owner: link.Owner(),
		Kind:  datapath.Kind(link.Kind),
		MAC:   link.MAC,
		MTU:   link.MTU,
	}
}

// observedPeer returns the attributes of peer, which has the namespace and name of want.
func observedPeer(want datapath.Peer, peer rtnl.Link) datapath.Peer {
	return datapath.Peer{NS: want.NS, Name: want.Name, MAC: peer.MAC, MTU: peer.MTU, Owner: peer.Owner()}
}

// arePeers reports whether two links name each other as their peer.
func arePeers(a, b rtnl.Link) bool { return a.Index == b.Peer && a.Peer == b.Index }

// addLink adds a link to the observed state, with the attributes of its kind.
func (r *reader) addLink(
	ns datapath.NS, conn *rtnl.Conn, link rtnl.Link, byIndex map[int32]rtnl.Link,
) error {
	row := datapath.LinkState{Link: observedLink(ns, link), Up: link.Up}
	row.Master = byIndex[link.Master].Name
	row.VXLAN = link.VXLAN
	if link.Master != 0 {
		row.Port = link.Port
	}

	switch row.Kind {
	case datapath.VLAN, datapath.Macvlan, datapath.IPvlan:
		r.readChild(&row.Link, link)
		row.Up = row.Up || !row.HandoverAddrs.IsEmpty()
	case datapath.VXLAN:
		if err := r.findUnderlay(conn, link, &row.Link); err != nil {
			return err
		}
	case datapath.WireGuard:
		if err := r.readWireGuard(conn, &row); err != nil {
			return err
		}
	case datapath.Tap:
		if err := r.readTap(conn, link, &row.Link); err != nil {
			return err
		}
	case datapath.Veth:
		if want := r.want.links[row.Key()]; want != nil && want.Kind == datapath.Veth {
			if err := r.readPeer(&row, want.Peer, link); err != nil {
				return err
			}
		}
		if row.Peer.Name == "" {
			r.stray[row.Key()] = link
		}
	}

	if r.k.links.HasCostlyOffloads(conn, row.Link) {
		row.Owner = "" // so that the link is written again
	}
	r.state.Links[row.Key()] = row
	return nil
}

// readTap fills in a tap's attributes, including its veth if it redirects to the desired one.
func (r *reader) readTap(conn *rtnl.Conn, link rtnl.Link, row *datapath.Link) error {
	row.Tap = link.Tap
	want := r.want.links[row.Key()]
	if want == nil || want.Kind != datapath.Tap {
		return nil
	}

	redirects, err := conn.RedirectsBothWays(link, want.Tap.Redirect)
	if redirects {
		row.Tap.Redirect = want.Tap.Redirect
	}
	return err
}

// unknownUnderlay stands for an underlay that is neither the desired namespace nor the host's.
var unknownUnderlay = datapath.NS{Path: "elsewhere"}

// findUnderlay fills in the namespace that a VXLAN device uses as its underlay.
func (r *reader) findUnderlay(conn *rtnl.Conn, link rtnl.Link, row *datapath.Link) error {
	row.VXLAN.Underlay = unknownUnderlay
	candidates := []datapath.NS{hostNS}
	if want := r.want.links[row.Key()]; want != nil && want.VXLAN.Underlay != hostNS {
		candidates = []datapath.NS{want.VXLAN.Underlay, hostNS}
	}

	for _, ns := range candidates {
		underlay, err := r.k.openNamespace(ns)
		if shortage.Is(err) {
			return err
		}
		if err != nil {
			continue // the underlay is gone
		}
		isOver, err := conn.HasPeerIn(link, underlay.File)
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

	n, err := r.k.openNamespace(want.NS)
	if datapath.FaultOf(err) != "" || errors.Is(err, unix.ENOENT) {
		return nil // recreating the link reports the cause, or creates the namespace first
	}
	if err != nil {
		return err
	}

	peer, err := n.LinkByName(want.Name)
	if errors.Is(err, unix.ENODEV) {
		return nil
	}
	if err != nil {
		return err
	}

	isOtherEnd := peer.Kind == string(datapath.Veth) && arePeers(peer, port)
	isOurs := peer.Ours() || peer.MAC == want.MAC
	if !isOtherEnd || !isOurs {
		return nil
	}

	row.Peer = observedPeer(want, peer)
	row.Up = row.Up && peer.Up

	if err := r.readAddresses(want.NS, n.Conn, map[int32]rtnl.Link{peer.Index: peer}, false); err != nil {
		return err
	}
	if !r.want.hasNeighbors[want.Key()] {
		return nil
	}
	return r.readNeighbors(want.NS, n.Conn, map[int32]string{peer.Index: peer.Name}, false)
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
		n, err := r.k.openNamespace(want.Peer.NS)
		if err != nil {
			continue // creating the link reports the cause
		}
		peer, err := n.LinkByName(want.Peer.Name)
		if err != nil || !peer.Ours() {
			continue
		}

		for strayKey, port := range r.stray {
			if arePeers(peer, port) {
				row := r.state.Links[strayKey]
				row.Peer = observedPeer(want.Peer, peer)
				r.state.Links[strayKey] = row
			}
		}
	}
}
