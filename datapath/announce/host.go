// Package announce puts floating addresses on the network that hosts share. The kernel takes their
// packets but never says that it has them: a Responder does, and so only while the daemon runs.
package announce

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// Host is the namespace of this process, with its tables.
type Host struct{ *nft.Tables }

func open() (*rtnl.Conn, error) { return rtnl.Open(netns.Places{}.Path(datapath.NS{}), 0) }

// Locate finds the link on which the host can answer for an address: that of a name, or with "" the
// one in whose subnet it is. An error says why the host can't.
func (Host) Locate(a netip.Addr, name string) (s datapath.Segment, err error) {
	c, err := open()
	if err != nil {
		return s, err
	}
	defer c.Close()
	own, err := ownAddress(c, a, name)
	if err != nil {
		return s, err
	}
	l, err := c.LinkAt(own.Index)
	switch p := own.Prefix; {
	case err != nil:
		return s, err
	case l.Ours() || l.MAC == datapath.MAC{}:
		return s, fmt.Errorf("%s is no Ethernet link to other hosts", l.Name)
	case l.State() != "up":
		return s, fmt.Errorf("%s: %s", l.Name, l.State())
	case a.Is4() && p.Bits() < 31 && p.Contains(a) &&
		(a == p.Masked().Addr() || !p.Contains(a.Next())):
		return s, fmt.Errorf("it is the first or the last address of %s", p.Masked())
	}
	return datapath.Segment{Link: l.Name, Index: l.Index, MAC: l.MAC, Own: own.Prefix.Addr()}, nil
}

// ownAddress is the host's in the subnet of a floating one; on a named link, failing that, any.
func ownAddress(c *rtnl.Conn, a netip.Addr, name string) (own rtnl.Addr, err error) {
	all, err := c.Addresses()
	if err != nil {
		return own, err
	}
	same := func(o rtnl.Addr) bool { return o.Prefix.Addr() == a }
	if slices.ContainsFunc(all, func(o rtnl.Addr) bool {
		return same(o) && o.Flags&unix.IFA_F_DEPRECATED == 0
	}) {
		return own, errors.New("the host has it as an address of its own")
	}
	var named rtnl.Link
	if name != "" {
		if named, err = c.LinkByName(name); err != nil {
			return own, fmt.Errorf("there is no link %s", name)
		}
	}
	all = slices.DeleteFunc(all, func(o rtnl.Addr) bool {
		return same(o) || o.Prefix.Addr().Is4() != a.Is4() || name != "" && o.Index != named.Index
	})
	at := slices.IndexFunc(all, func(o rtnl.Addr) bool { return o.Prefix.Contains(a) })
	switch {
	case at < 0 && name == "":
		return own, errors.New("it is in the subnet of no link; --interface names one")
	case len(all) == 0:
		return own, fmt.Errorf("%s has no address of that family", name)
	}
	return all[max(at, 0)], nil
}

// life is how long the kernel keeps an address without a daemon, at most; it is renewed at half.
const life = time.Minute

// Accept has the host take packets for these floating addresses and no others. It writes what
// differs, and must be repeated every few seconds.
func (h Host) Accept(all []datapath.Floating) error {
	c, err := open()
	if err != nil {
		return err
	}
	defer c.Close()
	left, err := c.Floating()
	for a := range left {
		if !slices.ContainsFunc(all, func(f datapath.Floating) bool { return f.Address == a }) {
			err = errors.Join(err, c.DelFloating(a))
		}
	}
	if err != nil {
		return err
	}
	if err := h.SilenceARP(all); err != nil {
		return err
	}
	for _, f := range all {
		if left[f.Address] < life/2 {
			err = errors.Join(err, c.SetFloating(f.Address, life))
		}
	}
	return err
}

// Clear takes away all that the host has of floating addresses.
func (h Host) Clear() error { return errors.Join(h.Accept(nil), h.PassOn(nil)) }

// Accepted are the floating addresses for which the host takes packets.
func (Host) Accepted() ([]netip.Addr, error) {
	c, err := open()
	if err != nil {
		return nil, err
	}
	defer c.Close()
	left, err := c.Floating()
	return slices.Collect(maps.Keys(left)), err
}

// HasFlows says whether the host tracks a connection, or a flow of UDP, to an address.
func (Host) HasFlows(a netip.Addr) (has bool, err error) {
	c, err := netlink.Dial(unix.NETLINK_NETFILTER)
	if err != nil {
		return false, err
	}
	defer c.Close()
	err = conntrack.End(c, datapath.NS{}, func(f conntrack.Flow) bool {
		has = has || f.Front.Addr == a
		return false // it only looks
	})
	return has, err
}
