package rtnl

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/arp"
	"github.com/heddle-net/heddle/datapath/linux/afpacket"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// conflictProbeTime is how long to wait for a reply to an address conflict probe. RFC 5227 waits for
// seconds, which is too long for an attach; a machine on a wired segment replies within a
// millisecond.
const conflictProbeTime = 25 * time.Millisecond

// CheckAddressConflict returns an error if any of ips is in use on the segment of parent, or on a
// link in this namespace other than the one with index self.
func (h *Conn) CheckAddressConflict(parent Link, ips []netip.Addr, self int32) error {
	own, err := h.ownAddress(ips, self)
	if err != nil || len(ips) == 0 {
		return err
	}
	if own.IsValid() {
		return datapath.Errorf(datapath.Claimed,
			"address %s is in use by this host; exclude it with --aux-address or --ip-range", own)
	}

	ip, mac, err := h.Claimant(parent, ips)
	if err != nil || !ip.IsValid() {
		return err
	}
	return datapath.Errorf(datapath.Claimed,
		"address %s is in use by %s on the segment of %s; exclude it with --aux-address or --ip-range, or remove it from that machine",
		ip, mac, parent.Name)
}

// Claimant probes the segment of parent for ips. It returns the first one that another machine
// uses, with that machine's MAC address, or zero values if there is none.
func (h *Conn) Claimant(
	parent Link, ips []netip.Addr,
) (ip netip.Addr, mac datapath.MAC, err error) {
	ip, mac, err = h.findClaimant(parent, ips)
	if err != nil || !ip.IsValid() {
		return ip, mac, err
	}

	links, err := h.Links()
	if err != nil || slices.ContainsFunc(links, func(l Link) bool { return l.MAC == mac }) {
		// A host with two links on one segment replies on each for the addresses of the other.
		return netip.Addr{}, datapath.MAC{}, err
	}
	return ip, mac, nil
}

// ipsOf returns the addresses that a link has or will get, except link-local ones.
func (h *Conn) ipsOf(l datapath.Link) (ips []netip.Addr, err error) {
	if !l.HandoverAddrs.IsEmpty() {
		return l.HandoverAddrs.All(), nil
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

// ownAddress returns one of ips that is assigned to a link other than self, or the zero Addr.
func (h *Conn) ownAddress(ips []netip.Addr, self int32) (ip netip.Addr, err error) {
	all, err := h.Addresses()
	for _, a := range all {
		if a.Index != self && slices.Contains(ips, a.Prefix.Addr()) {
			return a.Prefix.Addr(), nil
		}
	}
	return ip, err
}

// findClaimant sends ARP or NDP probes for ips and returns the first address that is answered for,
// with the sender's MAC address.
func (h *Conn) findClaimant(
	parent Link, ips []netip.Addr,
) (ip netip.Addr, mac datapath.MAC, err error) {
	var fd int
	err = netns.Do(h.File, func() (err error) {
		fd, err = afpacket.Socket(afpacket.Config{Link: int(parent.Index), Protocol: unix.ETH_P_ALL})
		return err
	})
	if err != nil {
		return ip, mac, fmt.Errorf("failed to listen on %s: %w", parent.Name, err)
	}
	defer unix.Close(fd)

	for _, ip := range ips {
		_, err := unix.Write(fd, arp.Request(ip, netip.Addr{}, parent.MAC))
		if err != nil && !errors.Is(err, unix.ENOBUFS) {
			return ip, mac, fmt.Errorf("failed to probe for %s on %s: %w", ip, parent.Name, err)
		}
	}
	return awaitClaim(fd, ips)
}

// awaitClaim reads from a packet socket until a frame claims one of ips. It returns zero values if
// none does within conflictProbeTime.
func awaitClaim(fd int, ips []netip.Addr) (netip.Addr, datapath.MAC, error) {
	buf := make([]byte, 128)
	deadline := time.Now().Add(conflictProbeTime)
	for {
		wait := unix.NsecToTimeval(max(time.Until(deadline), time.Microsecond).Nanoseconds())
		if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &wait); err != nil {
			return netip.Addr{}, datapath.MAC{}, err
		}

		n, from, err := unix.Recvfrom(fd, buf, 0)
		sender, _ := from.(*unix.SockaddrLinklayer)
		if err == nil && sender != nil && sender.Pkttype != unix.PACKET_OUTGOING {
			if claim, ok := arp.Read(buf[:n]); ok && slices.Contains(ips, claim.IP) {
				return claim.IP, claim.MAC, nil
			}
		}
		if !time.Now().Before(deadline) {
			return netip.Addr{}, datapath.MAC{}, nil
		}
	}
}
