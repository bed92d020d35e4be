package hostinfo

import (
	"cmp"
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
	// Bits is the prefix length of the address.
	Bits int
	// Virtual is set if Link is not backed by a NIC: a tunnel, a loopback device or a virtual bridge.
	Virtual bool
}

// GlobalAddrs returns the host's global addresses, sorted by link and address. It omits those on
// heddle's own links.
func (h *Host) GlobalAddrs() ([]HostAddr, error) {
	links, addrs, err := h.linksAndAddrs()
	if err != nil {
		return nil, err
	}

	addrs = slices.DeleteFunc(addrs, func(a HostAddr) bool {
		link := linkNamed(links, a.Link)
		return !a.Addr.IsGlobalUnicast() || link.Index == 0 || link.Ours()
	})
	for i, a := range addrs {
		addrs[i].Virtual = !isExternal(links, a.Link)
	}

	slices.SortFunc(addrs, func(a, b HostAddr) int {
		return cmp.Or(strings.Compare(a.Link, b.Link), a.Addr.Compare(b.Addr))
	})
	return addrs, nil
}

// LinkMTU returns the name and MTU of the link that carries the traffic of a local address. That is
// the link that has the address, unless it is a loopback or dummy device. Packets from those may
// leave through any NIC, so the one with the smallest MTU is returned.
func (h *Host) LinkMTU(addr netip.Addr) (name string, mtu int, err error) {
	links, addrs, err := h.linksAndAddrs()
	if err != nil {
		return "", 0, err
	}
	found, err := findAddr(addrs, addr)
	if err != nil {
		return "", 0, err
	}
	if found.Link != "lo" && linkNamed(links, found.Link).Kind != "dummy" {
		return found.Link, found.MTU, nil
	}

	nics := slices.DeleteFunc(addrs, func(a HostAddr) bool {
		link := linkNamed(links, a.Link)
		return link.Master != 0 || link.State() != "up" || !isExternal(links, a.Link)
	})
	if len(nics) > 0 {
		found = slices.MinFunc(nics, func(a, b HostAddr) int { return a.MTU - b.MTU })
	}
	return found.Link, found.MTU, nil
}

// LinkWith returns the name of the link that has an address.
func (h *Host) LinkWith(addr netip.Addr) (string, error) {
	_, addrs, err := h.linksAndAddrs()
	if err != nil {
		return "", err
	}
	found, err := findAddr(addrs, addr)
	return found.Link, err
}

// IsVPN reports whether a link is a tun, tap or WireGuard device.
func (h *Host) IsVPN(name string) bool {
	links, _, _ := h.linksAndAddrs()
	kind := linkNamed(links, name).Kind // rtnl reports a tun device as WireGuard
	return kind == string(datapath.WireGuard) || kind == string(datapath.Tap)
}

// IsNIC reports whether a link is a network card, real or emulated, and not a software device.
func (h *Host) IsNIC(name string) bool {
	links, _, _ := h.linksAndAddrs()
	link := linkNamed(links, name)
	return link.Name != "" && link.Kind == ""
}

func findAddr(addrs []HostAddr, addr netip.Addr) (HostAddr, error) {
	for _, a := range addrs {
		if a.Addr == addr.Unmap().WithZone("") {
			return a, nil
		}
	}
	return HostAddr{}, fmt.Errorf("no interface on this host has the address %s", addr)
}

// linkNamed returns the link with a name, or the zero value.
func linkNamed(links []rtnl.Link, name string) (l rtnl.Link) {
	if i := slices.IndexFunc(links, func(l rtnl.Link) bool { return l.Name == name }); i >= 0 {
		l = links[i]
	}
	return l
}

// isExternal reports whether a link may reach other hosts: a physical device, a device stacked on
// one, or a bridge that has one as a port.
func isExternal(links []rtnl.Link, name string) bool {
	link := linkNamed(links, name)
	if link.Index == 0 || link.Ours() || name == "lo" || strings.HasPrefix(name, "docker") {
		return false
	}

	if link.Kind == "bridge" {
		return slices.ContainsFunc(links, func(port rtnl.Link) bool {
			return port.Master == link.Index && isPhysical(port)
		})
	}
	return isPhysical(link) || link.Kind == "veth" || link.Kind == "netkit"
}

// isPhysical reports whether a link is a NIC, which has no kind, or is stacked on one.
func isPhysical(link rtnl.Link) bool {
	return slices.Contains([]string{"", "vlan", "bond", "team", "macvlan", "ipvlan"}, link.Kind)
}

// linksAndAddrs returns the host's links and its stable, usable addresses.
func (h *Host) linksAndAddrs() (links []rtnl.Link, addrs []HostAddr, err error) {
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
		ip := a.Prefix.Addr()
		isUnusable := a.Flags&(unix.IFA_F_DEPRECATED|unix.IFA_F_DADFAILED) != 0
		isTemporary := ip.Is6() && a.Flags&unix.IFA_F_TEMPORARY != 0
		if isUnusable || isTemporary {
			continue
		}
		link := byIndex[a.Index]
		addrs = append(addrs, HostAddr{Addr: ip, Link: link.Name, MTU: link.MTU, Bits: a.Prefix.Bits()})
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

	link, err := c.LinkByName(name)
	if errors.Is(err, unix.ENODEV) || err == nil && !link.Running() {
		return nil
	}
	if err != nil {
		return err
	}
	return c.CheckAddressConflict(link, []netip.Addr{ip}, 0)
}

// Claimant returns the MAC address of another machine that uses ip on the segment of the named
// link, or the zero value.
func (h *Host) Claimant(name string, ip netip.Addr) (mac datapath.MAC, err error) {
	c, err := h.open(datapath.NS{})
	if err != nil {
		return mac, err
	}
	defer c.Close()

	link, err := c.LinkByName(name)
	if err != nil {
		return mac, err
	}
	if ethernet, err := c.IsEthernet(link.Index); !ethernet { // a tunnel has no ARP or NDP
		return mac, err
	}

	_, mac, err = c.Claimant(link, []netip.Addr{ip})
	return mac, err
}
