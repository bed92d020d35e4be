package rtnl

import (
	"errors"
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/arp"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// ParseNeighbor reads an entry of ARP or ND, which has the index of its link.
func ParseNeighbor(b []byte) (n datapath.Neighbor, link int32, permanent, ok bool) {
	if len(b) < unix.SizeofNdMsg || b[0] == unix.AF_BRIDGE {
		return n, 0, false, false
	}
	for t, v := range netlink.Attributes(b[unix.SizeofNdMsg:]) {
		switch t {
		case unix.NDA_DST:
			n.IP, _ = netip.AddrFromSlice(v)
		case unix.NDA_LLADDR:
			copy(n.MAC[:], v)
		}
	}
	return n, int32(netlink.U32(b[4:])), netlink.U16(b[8:])&unix.NUD_PERMANENT != 0, n.IP.IsValid()
}

// EachNeighbor hands all entries of ARP and ND to each. begin is called before the first, and again
// where the kernel's table changed meanwhile.
func (h *Conn) EachNeighbor(
	begin func(), each func(n datapath.Neighbor, link int32, permanent bool),
) error {
	return h.Dump(netlink.Request(unix.RTM_GETNEIGH, 0, ndmsg(unix.AF_UNSPEC, 0, 0, 0)), begin,
		func(b []byte) {
			if n, link, permanent, ok := ParseNeighbor(b); ok {
				each(n, link, permanent)
			}
		})
}

// neighbor is the request that adds or replaces, or deletes, a permanent entry.
func neighbor(typ uint16, link int32, n datapath.Neighbor) *netlink.Message {
	if typ == unix.RTM_DELNEIGH {
		return netlink.Request(typ, 0, ndmsg(Family(n.IP), link, unix.NUD_PERMANENT, 0)).
			Bytes(unix.NDA_DST, n.IP.AsSlice())
	}
	return netlink.Request(typ, unix.NLM_F_CREATE|unix.NLM_F_REPLACE,
		ndmsg(Family(n.IP), link, unix.NUD_PERMANENT, 0)).
		Bytes(unix.NDA_DST, n.IP.AsSlice()).Bytes(unix.NDA_LLADDR, n.MAC[:])
}

// announce sends the entry to the ports of its bridge that take broadcast and multicast: the
// workloads' of this node.
func (w *Writer) announce(n datapath.Neighbor) error {
	h, i, err := w.linkIn(n.NS, n.Link)
	if err != nil {
		return err
	}
	if h.packets == 0 {
		err = netns.Do(h.File, func() (err error) {
			h.packets, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
			return err
		})
		if err != nil {
			h.packets = 0
			return fmt.Errorf("open packet socket: %w", err)
		}
	}
	frame, to := arp.Tell(n.IP, n.MAC)
	at := &unix.SockaddrLinklayer{Ifindex: int(i), Halen: 6}
	copy(at.Addr[:], to[:])
	err = unix.Sendto(h.packets, frame, 0, at)
	if errors.Is(err, unix.ENETDOWN) || errors.Is(err, unix.ENOBUFS) { // nobody is there to hear it
		return nil
	}
	return err
}
