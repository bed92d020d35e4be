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

// HostAddr is an address of the host with its link.
type HostAddr struct {
	Addr netip.Addr
	Link string
	MTU  int
}

// GlobalAddrs are the host's addresses of global scope on devices that lead out: no
// loopback, tunnel or virtual bridge, nothing of heddle's. Sorted by link and address.
func (h *Host) GlobalAddrs() ([]HostAddr, error) {
	links, addrs, err := h.hostAddrs()
	if err != nil {
		return nil, err
	}
	out := slices.DeleteFunc(addrs, func(a HostAddr) bool {
		return !a.Addr.IsGlobalUnicast() || a.Addr.IsLinkLocalUnicast() || !leadsOut(links, a.Link)
	})
	slices.SortFunc(out, func(a, b HostAddr) int {
		if c := strings.Compare(a.Link, b.Link); c != 0 {
			return c
		}
		return a.Addr.Compare(b.Addr)
	})
	return out, nil
}

// LinkMTU is the link that has the address, with its MTU in bytes.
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
	return "", 0, fmt.Errorf("no link of this host has the address %s", addr)
}

// leadsOut says whether a device may be one to reach other hosts by: a physical one, what
// is built on such, or a bridge that has one as its port.
func leadsOut(links []rtnl.Link, name string) bool {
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

// hostAddrs reads links and addresses with a socket of its own, so that any goroutine may
// ask.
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
		const passing = unix.IFA_F_DEPRECATED | unix.IFA_F_DADFAILED
		ip, l := a.Prefix.Addr(), byIndex[a.Index]
		if temporary := ip.Is6() && a.Flags&unix.IFA_F_TEMPORARY != 0; a.Flags&passing == 0 &&
			!temporary {
			addrs = append(addrs, HostAddr{Addr: ip, Link: l.Name, MTU: l.MTU})
		}
	}
	return links, addrs, err
}

// RefuseClaimed refuses an address that somebody on the segment of a link of the host has already,
// be it this host: leases know of heddle's alone. Where there is no such link, or nothing passes,
// nobody is asked.
func (h *Host) RefuseClaimed(name string, ip netip.Addr) error {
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
	return c.RefuseClaimed(at, []netip.Addr{ip}, 0)
}

// Claimant is another machine on the segment of a link of the host that has an address, too, or the
// zero value.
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
