package hostinfo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"syscall"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// Underlay is all that the host's IP stack decides of VXLAN packets, where that is little enough
// for others to do the same.
type Underlay struct {
	Link  string
	Index int32
	Hops  map[netip.Addr]Hop // by the other node's address; none where there is no route
}

// Hop is how packets leave for a node.
type Hop struct {
	Next netip.Addr
	MTU  int // of the path, in bytes
}

// Underlay reads how VXLAN goes between an address of this host and other nodes. An error says what
// has a say in that besides plain routes, or may have. Any goroutine may ask.
func (h *Host) Underlay(local netip.AddrPort, nodes []netip.Addr) (u Underlay, err error) {
	if !local.Addr().Is4() {
		return u, errors.New("the underlay is IPv6")
	}
	name, _, err := h.LinkMTU(local.Addr())
	if err != nil {
		return u, err
	}
	c, err := h.open(datapath.NS{})
	if err != nil {
		return u, err
	}
	defer c.Close()
	link, err := c.LinkByName(name)
	if err != nil {
		return u, err
	}
	port := datapath.Port{Proto: "udp", Port: local.Port(), At: local.Addr(), Link: name}
	err = cmp.Or(refuseLink(c, link), refusePolicyRouting(c), refuseXFRM(c),
		refuseLegacyTables(h), refuseChains(h.tables, port))
	if err != nil {
		return u, err
	}
	hops, err := hopsBy(c, link, nodes)
	return Underlay{name, link.Index, hops}, err
}

func hopsBy(c *rtnl.Conn, link rtnl.Link, nodes []netip.Addr) (map[netip.Addr]Hop, error) {
	hops := make(map[netip.Addr]Hop, len(nodes))
	for _, node := range nodes {
		r, err := c.RouteTo(node)
		if err != nil || r.Kind != unix.RTN_UNICAST || !node.Is4() {
			continue
		}
		if plain, _ := c.HasPlainRoute(node); !plain || r.Link != link.Index {
			return nil, fmt.Errorf("the route to %s is not by one next hop on %s", node, link.Name)
		}
		hops[node] = Hop{r.NextHop(node), min(cmp.Or(r.MTU, link.MTU), link.MTU)}
	}
	return hops, nil
}

// refuseLink refuses a bridge, too: with br_netfilter its frames have met the host's rules already.
func refuseLink(c *rtnl.Conn, l rtnl.Link) error {
	ethernet, err := c.IsEthernet(l.Index)
	if !ethernet || !slices.Contains([]string{"", "veth", "vlan", "bond", "macvlan"}, l.Kind) {
		return cmp.Or(err, fmt.Errorf("%s is no plain Ethernet link", l.Name))
	}
	_, others, err := c.IngressFilters(l.Index)
	if len(others) > 0 {
		return fmt.Errorf("%s has a tc filter (%s) at its ingress", l.Name, others[0])
	}
	return err
}

func refusePolicyRouting(c *rtnl.Conn) error {
	has, err := c.HasPolicyRouting()
	if has {
		return errors.New("the host has routing rules (`ip rule`)")
	}
	return err
}

// Of linux/xfrm.h.
const xfrmGetPolicy, xfrmGroupPolicy = 0x15, 4

func refuseXFRM(host *rtnl.Conn) error {
	var c *netlink.Conn
	err := netns.Visit(host.File, func() (err error) {
		c, err = netlink.Dial(unix.NETLINK_XFRM)
		return err
	})
	if err != nil {
		return unlessUnsupported(err)
	}
	defer c.Close()
	has := false
	err = c.Dump(netlink.Request(xfrmGetPolicy, 0, nil), func() {}, func([]byte) { has = true })
	if has {
		return errors.New("the host has IPsec policies (`ip xfrm policy`)")
	}
	return err
}

// unlessUnsupported makes it no error that the kernel lacks a protocol of netlink.
func unlessUnsupported(err error) error {
	if errors.Is(err, unix.EPROTONOSUPPORT) {
		return nil
	}
	return err
}

func refuseLegacyTables(h *Host) error {
	tables, err := h.LegacyTables()
	if len(tables) > 0 {
		return errors.New("the host has tables of iptables-legacy, which heddle can't read")
	}
	return err
}

// refuseChains refuses a chain of others that may drop, count or change packets of a port. Those
// for NAT see none of VXLAN's, which are not tracked.
func refuseChains(tables *nft.Tables, p datapath.Port) error {
	var found error
	err := tables.In(nil, func(c *nftables.Conn) error {
		chains, err := c.ListChains()
		for _, ch := range chains {
			family := ch.Table.Family
			if ch.Hooknum == nil || ch.Type == nftables.ChainTypeNAT || nft.IsOurs(ch.Table.Name) ||
				family == nftables.TableFamilyBridge || family == nftables.TableFamilyARP ||
				otherFamily(ch, p) || *ch.Hooknum == *nftables.ChainHookForward {
				continue
			}
			rules, err := c.GetRules(ch.Table, ch)
			if err != nil || ch.Policy != nil && *ch.Policy == nftables.ChainPolicyDrop ||
				slices.ContainsFunc(rules, func(r *nftables.Rule) bool {
					return !excludes(r, p, directionOf(ch) == wayIn)
				}) {
				found = fmt.Errorf("the firewall's chain `%s` may judge %d/udp",
					chainName(ch), p.Port)
				return err
			}
		}
		return err
	})
	return cmp.Or(found, err)
}

// excludes says whether a rule is surely for other packets than those of a port: by their protocol,
// port or link, or by the address for which they come in.
func excludes(r *nftables.Rule, p datapath.Port, in bool) bool {
	const destination = 16 // bytes into IPv4's header
	for i, e := range r.Exprs {
		with, compared := next[*expr.Cmp](r.Exprs[i:])
		switch e := e.(type) {
		case *expr.Counter, *expr.Log, *expr.Dynset, *expr.Objref:
			return false // it has had its effect by now
		case *expr.Match:
			switch e.Info.(type) {
			case *xt.Udp, *xt.Tcp:
				compared = true
			}
		case *expr.Payload:
			if in && compared && with.Op == expr.CmpOpEq && e.Offset == destination &&
				e.Base == expr.PayloadBaseNetworkHeader && e.Len == 4 &&
				!slices.Equal(with.Data, p.At.AsSlice()) {
				return true
			}
		}
		if !compared {
			continue
		}
		if holds, _ := (firewall{}).condition(r, r.Exprs[i:], p); holds == no {
			return true
		}
	}
	return false
}

// WatchUnderlay calls changed when Underlay may say something else, until ctx ends. That the kernel
// has learned the MTU of a path it does not tell. Any goroutine may call it.
func (h *Host) WatchUnderlay(ctx context.Context, changed func()) error {
	all := func(syscall.NetlinkMessage) bool { return true }
	others := func(m syscall.NetlinkMessage) bool {
		const end = unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_NEWGEN // of each transaction
		return m.Header.Type != end && !nft.IsOurs(nft.TableOf(m))
	}
	notOurLink := func(m syscall.NetlinkMessage) bool {
		if m.Header.Type != unix.RTM_NEWLINK && m.Header.Type != unix.RTM_DELLINK {
			return true
		}
		l := rtnl.ParseLink(m.Data)
		return !l.Ours()
	}
	g, ctx := errgroup.WithContext(ctx)
	for _, w := range []watching{
		{protocol: unix.NETLINK_NETFILTER, relevant: others, groups: []int{unix.NFNLGRP_NFTABLES}},
		{protocol: unix.NETLINK_XFRM, relevant: all, groups: []int{xfrmGroupPolicy}},
		{protocol: unix.NETLINK_ROUTE, relevant: notOurLink, groups: []int{
			unix.RTNLGRP_LINK, unix.RTNLGRP_TC, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV4_RULE,
		}},
	} {
		g.Go(func() error { return unlessUnsupported(h.watch(ctx, w, changed)) })
	}
	return g.Wait()
}
