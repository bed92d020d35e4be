package hostinfo

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// HostAddr is an address of the host and the link that has it.
type HostAddr struct {
	Addr netip.Addr
	Link string
	MTU  int
}

// GlobalAddrs returns the host's global addresses, sorted by link and address. It omits those on
// loopback devices, tunnels, virtual bridges and heddle's own links.
func (h *Host) GlobalAddrs() ([]HostAddr, error) {
	links, addrs, err := h.hostAddrs()
	if err != nil {
		return nil, err
	}
	out := slices.DeleteFunc(addrs, func(a HostAddr) bool {
		return !a.Addr.IsGlobalUnicast() || a.Addr.IsLinkLocalUnicast() || !isExternal(links, a.Link)
	})
	slices.SortFunc(out, func(a, b HostAddr) int {
		if c := strings.Compare(a.Link, b.Link); c != 0 {
			return c
		}
		return a.Addr.Compare(b.Addr)
	})
	return out, nil
}

// LinkMTU returns the name and MTU of the link that has an address.
func (h *Host) LinkMTU(addr netip.Addr) (name string, mtu int, err error) {
	_, addrs, err := h.hostAddrs()
	if err != nil {
		return "", 0, err
	}
	for _, a := range addrs {
		if a.Addr == addr.Unmap().WithZone("") {
			return a.Link, a.MTU, nil
		}
	}
	return "", 0, fmt.Errorf("no interface on this host has the address %s", addr)
}

// isExternal reports whether a link may reach other hosts: a physical device, a device stacked on
// one, or a bridge that has one as a port.
func isExternal(links []rtnl.Link, name string) bool {
	i := slices.IndexFunc(links, func(l rtnl.Link) bool { return l.Name == name })
	if i < 0 || links[i].Ours() || name == "lo" || strings.HasPrefix(name, "docker") {
		return false
	}
	physical := func(kind string) bool {
		return slices.Contains([]string{"", "vlan", "bond", "team", "macvlan", "ipvlan"}, kind)
	}
	switch l := links[i]; {
	case l.Kind == "bridge":
		return slices.ContainsFunc(links, func(p rtnl.Link) bool {
			return p.Master == l.Index && physical(p.Kind)
		})
	default:
		return physical(l.Kind) || l.Kind == "veth" || l.Kind == "netkit"
	}
}

// hostAddrs returns the host's links and its stable, usable addresses.
func (h *Host) hostAddrs() (links []rtnl.Link, addrs []HostAddr, err error) {
	c, err := h.open(datapath.NS{})
	if err != nil {
		return nil, nil, err
	}
	defer c.Close()
	if links, err = c.Links(); err != nil {
		return nil, nil, err
	}
	byIndex := make(map[int32]rtnl.Link, len(links))
	for _, l := range links {
		byIndex[l.Index] = l
	}
	all, err := c.Addresses()
	for _, a := range all {
		const unusable = unix.IFA_F_DEPRECATED | unix.IFA_F_DADFAILED
		ip, l := a.Prefix.Addr(), byIndex[a.Index]
		if temporary := ip.Is6() && a.Flags&unix.IFA_F_TEMPORARY != 0; a.Flags&unusable == 0 &&
			!temporary {
			addrs = append(addrs, HostAddr{Addr: ip, Link: l.Name, MTU: l.MTU})
		}
	}
	return links, addrs, err
}

// CheckAddressConflict returns an error if ip is in use by this host or by a machine on the segment
// of the named link. Leases cover only the addresses that heddle assigns. The check is skipped if
// the link is missing or not running.
func (h *Host) CheckAddressConflict(name string, ip netip.Addr) error {
	c, err := h.open(datapath.NS{})
	if err != nil {
		return err
	}
	defer c.Close()
	at, err := c.LinkByName(name)
	if errors.Is(err, unix.ENODEV) || err == nil && !at.Running() {
		return nil
	}
	if err != nil {
		return err
	}
	return c.CheckAddressConflict(at, []netip.Addr{ip}, 0)
}

// Claimant returns the MAC address of another machine that uses ip on the segment of the named
// link, or the zero value.
func (h *Host) Claimant(name string, ip netip.Addr) (by datapath.MAC, err error) {
	c, err := h.open(datapath.NS{})
	if err != nil {
		return by, err
	}
	defer c.Close()
	at, err := c.LinkByName(name)
	if err != nil {
		return by, err
	}
	_, by, err = c.Claimant(at, []netip.Addr{ip})
	return by, err
}
