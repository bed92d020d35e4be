package rtnl

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/arp"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// claimTime is how long a machine on a segment has to say that an address is its own. RFC 5227
// would wait for seconds, which no attach can; what answers at all on a wire does so in one
// millisecond.
const claimTime = 25 * time.Millisecond

// RefuseClaimed is that for addresses of which a link of the namespace, self, may have some.
func (h *Conn) RefuseClaimed(parent Link, ips []netip.Addr, self int32) error {
	own, err := h.ownAddress(ips, self)
	if err != nil || len(ips) == 0 {
		return err
	}
	if own.IsValid() {
		return datapath.Errorf(datapath.Claimed,
			"address %s is this host's own; keep it from workloads with --aux-address or --ip-range", own)
	}
	ip, by, err := h.Claimant(parent, ips)
	if err != nil || !ip.IsValid() {
		return err
	}
	return datapath.Errorf(datapath.Claimed, "address %s is in use by %s on the segment of %s; keep it from workloads with --aux-address or --ip-range, or take it from there", ip, by,
		parent.Name)
}

// Claimant is another machine on the segment of a link that has one of some addresses, and which
// it has; or the zero values.
func (h *Conn) Claimant(
	parent Link, ips []netip.Addr,
) (ip netip.Addr, by datapath.MAC, err error) {
	ip, by, err = h.findClaimant(parent, ips)
	if err != nil || !ip.IsValid() {
		return ip, by, err
	}
	links, err := h.Links()
	if err != nil || slices.ContainsFunc(links, func(l Link) bool { return l.MAC == by }) {
		// a host with two links on a segment answers by each for what is at the other
		return netip.Addr{}, datapath.MAC{}, err
	}
	return ip, by, nil
}

// ipsOf are the addresses that a link has or is to get, without link-local ones.
func (h *Conn) ipsOf(l datapath.Link) (ips []netip.Addr, err error) {
	if !l.Handed.IsEmpty() {
		return l.Handed.All(), nil
	}
	i, err := h.indexOf(l.Name)
	if err != nil {
		return nil, err
	}
	all, err := h.Addresses()
	for _, a := range all {
		if a.Index == i && !a.Prefix.Addr().IsLinkLocalUnicast() {
			ips = append(ips, a.Prefix.Addr())
		}
	}
	return ips, err
}

// ownAddress is one of the addresses, which a link of the namespace has beside self, or the zero
// value.
func (h *Conn) ownAddress(ips []netip.Addr, self int32) (ip netip.Addr, err error) {
	all, err := h.Addresses()
	for _, a := range all {
		if a.Index != self && slices.Contains(ips, a.Prefix.Addr()) {
			return a.Prefix.Addr(), nil
		}
	}
	return ip, err
}

// findClaimant asks on a segment for addresses, and answers the first that somebody has, and who.
func (h *Conn) findClaimant(
	parent Link, ips []netip.Addr,
) (ip netip.Addr, by datapath.MAC, err error) {
	var fd int
	err = netns.Do(h.File, func() (err error) {
		fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
		return err
	})
	if err != nil {
		return ip, by, fmt.Errorf("open packet socket: %w", err)
	}
	defer unix.Close(fd)
	all := binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL})
	if err := unix.Bind(fd, &unix.SockaddrLinklayer{
		Protocol: all, Ifindex: int(parent.Index),
	}); err != nil {
		return ip, by, fmt.Errorf("listen on %s: %w", parent.Name, err)
	}
	for _, ip := range ips {
		if _, err := unix.Write(fd, arp.Ask(ip, netip.Addr{}, parent.MAC)); err != nil &&
			!errors.Is(err, unix.ENOBUFS) {
			return ip, by, fmt.Errorf("ask for %s on %s: %w", ip, parent.Name, err)
		}
	}
	buf := make([]byte, 128)
	for end := time.Now().Add(claimTime); ; {
		wait := unix.NsecToTimeval(max(time.Until(end), time.Microsecond).Nanoseconds())
		if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &wait); err != nil {
			return ip, by, err
		}
		n, from, err := unix.Recvfrom(fd, buf, 0)
		if at, _ := from.(*unix.SockaddrLinklayer); err == nil && at != nil &&
			at.Pkttype != unix.PACKET_OUTGOING {
			if a, ok := arp.Read(buf[:n]); ok && slices.Contains(ips, a.IP) {
				return a.IP, a.MAC, nil
			}
		}
		if !time.Now().Before(end) {
			return netip.Addr{}, by, nil
		}
	}
}
