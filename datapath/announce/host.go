// Package announce serves floating IPs on the hosts' own network. The kernel accepts their packets
// but never answers ARP or neighbour discovery for them. A Responder does that, so an address is
// only advertised while the daemon runs.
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

// Host manages floating IPs in the namespace of this process.
type Host struct{ *nft.Tables }

func openHost() (*rtnl.Conn, error) { return rtnl.Open(netns.Resolver{}.Path(datapath.NS{}), 0) }

// Locate returns the interface on which the host can serve a: the named one or, if name is "", the
// one whose subnet contains a. An error explains why the host cannot serve it.
func (Host) Locate(a netip.Addr, name string) (s datapath.Segment, err error) {
	if a.Is4() && !nft.HasPayloadWrites() { // see SuppressARP
		return s, errors.New("the kernel does not let an unprivileged container rewrite ARP requests, which a floating IPv4 address needs; use a privileged container or a virtual machine")
	}

	c, err := openHost()
	if err != nil {
		return s, err
	}
	defer c.Close()

	own, err := ownAddress(c, a, name)
	if err != nil {
		return s, err
	}
	link, err := c.LinkAt(own.Index)
	if err != nil {
		return s, err
	}

	switch {
	case link.Ours() || link.MAC == datapath.MAC{}:
		return s, fmt.Errorf("%s is not an Ethernet interface to other hosts", link.Name)
	case link.State() != "up":
		return s, fmt.Errorf("%s: %s", link.Name, link.State())
	case isNetworkOrBroadcast(a, own.Prefix):
		return s, fmt.Errorf("it is the first or the last address of %s", own.Prefix.Masked())
	}
	return datapath.Segment{Link: link.Name, Index: link.Index, MAC: link.MAC, LinkAddr: own.Prefix.Addr()}, nil
}

// isNetworkOrBroadcast reports whether a is the network or the broadcast address of an IPv4 subnet.
// A /31 or /32 has neither.
func isNetworkOrBroadcast(a netip.Addr, subnet netip.Prefix) bool {
	if !a.Is4() || subnet.Bits() >= 31 || !subnet.Contains(a) {
		return false
	}
	return a == subnet.Masked().Addr() || !subnet.Contains(a.Next())
}

// ownAddress returns the host's address in the subnet of the floating IP a. If an interface is
// named, it falls back to any address of the same family on it.
func ownAddress(c *rtnl.Conn, a netip.Addr, name string) (own rtnl.Addr, err error) {
	all, err := c.Addresses()
	if err != nil {
		return own, err
	}
	isPermanent := func(o rtnl.Addr) bool { // floating IPs are deprecated
		return o.Prefix.Addr() == a && o.Flags&unix.IFA_F_DEPRECATED == 0
	}
	if slices.ContainsFunc(all, isPermanent) {
		return own, errors.New("it is already one of the host's own addresses")
	}

	var named rtnl.Link
	if name != "" {
		if named, err = c.LinkByName(name); err != nil {
			return own, fmt.Errorf("interface %s not found", name)
		}
	}
	candidates := slices.DeleteFunc(all, func(o rtnl.Addr) bool {
		onOtherLink := name != "" && o.Index != named.Index
		return o.Prefix.Addr() == a || o.Prefix.Addr().Is4() != a.Is4() || onOtherLink
	})

	for _, candidate := range candidates {
		if candidate.Prefix.Contains(a) {
			return candidate, nil
		}
	}
	if name == "" {
		return own, errors.New("it is not in the subnet of any interface; choose one with --interface")
	}
	if len(candidates) == 0 {
		return own, fmt.Errorf("%s has no address of that family", name)
	}
	return candidates[0], nil
}

// lifetime is how long the kernel keeps an address without the daemon. It is renewed halfway
// through.
const lifetime = time.Minute

// Accept makes the host accept packets for exactly these floating IPs. It writes only what differs,
// and must be called every few seconds.
func (h Host) Accept(wanted []datapath.Floating) error {
	c, err := openHost()
	if err != nil {
		return err
	}
	defer c.Close()

	remaining, err := c.Floating()
	for a := range remaining {
		if !slices.ContainsFunc(wanted, func(f datapath.Floating) bool { return f.Address == a }) {
			err = errors.Join(err, c.DelFloating(a))
		}
	}
	if err != nil {
		return err
	}

	if err := h.SuppressARP(wanted); err != nil {
		return err
	}

	for _, f := range wanted {
		if remaining[f.Address] < lifetime/2 {
			err = errors.Join(err, c.SetFloating(f.Address, lifetime))
		}
	}
	return err
}

// Clear removes all floating IP state from the host.
func (h Host) Clear() error { return errors.Join(h.Accept(nil), h.ForwardToPrevious(nil)) }

// Accepted returns the floating IPs for which the host accepts packets.
func (Host) Accepted() ([]netip.Addr, error) {
	c, err := openHost()
	if err != nil {
		return nil, err
	}
	defer c.Close()
	remaining, err := c.Floating()
	return slices.Collect(maps.Keys(remaining)), err
}

// HasFlows reports whether conntrack has a connection or UDP flow to a.
func (Host) HasFlows(a netip.Addr) (has bool, err error) {
	c, err := netlink.Dial(unix.NETLINK_NETFILTER)
	if err != nil {
		return false, err
	}
	defer c.Close()

	err = conntrack.Delete(c, datapath.NS{}, func(f conntrack.Flow) bool {
		has = has || f.Frontend.Addr == a
		return false // delete nothing
	})
	return has, err
}
