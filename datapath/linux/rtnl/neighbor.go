package rtnl

import (
	"errors"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/arp"
	"github.com/heddle-net/heddle/datapath/linux/afpacket"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// Offsets in struct ndmsg, the header of neighbor and FDB entries.
const (
	ndmIndex = 4
	ndmState = 8
	ndmFlags = 10
)

// ParseNeighbor decodes an ARP or NDP entry, and returns it with the index of its link.
func ParseNeighbor(b []byte) (n datapath.Neighbor, link int32, permanent, ok bool) {
	if len(b) < unix.SizeofNdMsg || b[0] == unix.AF_BRIDGE {
		return n, 0, false, false
	}
	for t, v := range rawnl.Attributes(b[unix.SizeofNdMsg:]) {
		switch t {
		case unix.NDA_DST:
			n.IP, _ = netip.AddrFromSlice(v)
		case unix.NDA_LLADDR:
			copy(n.MAC[:], v)
		}
	}

	link = int32(rawnl.U32(b[ndmIndex:]))
	permanent = rawnl.U16(b[ndmState:])&unix.NUD_PERMANENT != 0
	return n, link, permanent, n.IP.IsValid()
}

// EachNeighbor calls each for every ARP and NDP entry. It calls begin first, and again if the dump
// restarts.
func (h *Conn) EachNeighbor(
	begin func(), each func(n datapath.Neighbor, link int32, permanent bool),
) error {
	return h.Dump(rawnl.Request(unix.RTM_GETNEIGH, 0, new(netlink.Ndmsg).Serialize()), begin,
		func(b []byte) {
			if n, link, permanent, ok := ParseNeighbor(b); ok {
				each(n, link, permanent)
			}
		})
}

// neighborEntry returns a permanent ARP or NDP entry.
func neighborEntry(link int32, ip netip.Addr, mac datapath.MAC) netlink.Neigh {
	return netlink.Neigh{
		LinkIndex: int(link), Family: int(Family(ip)), State: unix.NUD_PERMANENT,
		IP: ip.AsSlice(), HardwareAddr: mac[:],
	}
}

// announce sends a gratuitous ARP or an unsolicited neighbor advertisement for n. On a bridge, it
// reaches the ports that flood broadcast and multicast, which are those of local workloads.
func (w *Writer) announce(n datapath.Neighbor) error {
	h, index, err := w.linkIn(n.NS, n.Link)
	if err != nil {
		return err
	}

	if h.packetFD == 0 {
		err = netns.Do(h.File, func() (err error) {
			h.packetFD, err = afpacket.Socket(afpacket.Config{})
			return err
		})
		if err != nil {
			return err
		}
	}

	frame, to := arp.Announcement(n.IP, n.MAC)
	at := &unix.SockaddrLinklayer{Ifindex: int(index), Halen: 6}
	copy(at.Addr[:], to[:])
	err = unix.Sendto(h.packetFD, frame, 0, at)
	if errors.Is(err, unix.ENETDOWN) || errors.Is(err, unix.ENOBUFS) { // there is no receiver
		return nil
	}
	return err
}
