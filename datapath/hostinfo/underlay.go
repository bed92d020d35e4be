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
	"github.com/vishvananda/netlink"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// Underlay describes how the host's IP stack forwards VXLAN packets, when that is simple enough for
// the fast path to do the same.
type Underlay struct {
	Link  string
	Index int32
	Hops  map[netip.Addr]Hop // by node address; nodes without a route are omitted
}

// Hop is the next hop toward a node.
type Hop struct {
	Next netip.Addr
	MTU  int // path MTU in bytes
}

// Underlay returns how VXLAN packets travel from a local address to other nodes. If anything other
// than plain routes may affect them, it returns an error that names it.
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
	err = cmp.Or(checkLink(c, link), checkPolicyRouting(c), checkXFRM(c),
		checkLegacyTables(h), checkChains(h.tables, port))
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
			return nil, fmt.Errorf("the route to %s does not have exactly one next hop on %s", node, link.Name)
		}
		hops[node] = Hop{r.NextHop(node), min(cmp.Or(r.MTU, link.MTU), link.MTU)}
	}
	return hops, nil
}

// checkLink returns an error unless l is a plain Ethernet link without tc filters. A bridge does
// not qualify, because with br_netfilter its frames have already passed the host's rules.
func checkLink(c *rtnl.Conn, l rtnl.Link) error {
	ethernet, err := c.IsEthernet(l.Index)
	if !ethernet || !slices.Contains([]string{"", "veth", "vlan", "bond", "macvlan"}, l.Kind) {
		return cmp.Or(err, fmt.Errorf("%s is not a plain Ethernet link", l.Name))
	}
	_, others, err := c.IngressFilters(l.Index)
	if len(others) > 0 {
		return fmt.Errorf("%s has an ingress tc filter (%s)", l.Name, others[0])
	}
	return err
}

func checkPolicyRouting(c *rtnl.Conn) error {
	has, err := c.HasPolicyRouting()
	if has {
		return errors.New("the host has routing rules (`ip rule`)")
	}
	return err
}

// xfrmGroupPolicy is XFRMNLGRP_POLICY from linux/xfrm.h.
const xfrmGroupPolicy = 4

func checkXFRM(host *rtnl.Conn) error {
	var policies []netlink.XfrmPolicy
	err := netns.Visit(host.File, func() (err error) {
		policies, err = netlink.XfrmPolicyList(netlink.FAMILY_ALL)
		return err
	})
	if len(policies) > 0 {
		return errors.New("the host has IPsec policies (`ip xfrm policy`)")
	}
	return unlessUnsupported(err)
}

// unlessUnsupported returns nil if err means that the kernel lacks a netlink protocol.
func unlessUnsupported(err error) error {
	if errors.Is(err, unix.EPROTONOSUPPORT) {
		return nil
	}
	return err
}

func checkLegacyTables(h *Host) error {
	tables, err := h.LegacyTables()
	if len(tables) > 0 {
		return errors.New("the host has iptables-legacy tables, which heddle cannot read")
	}
	return err
}

// checkChains returns an error if a third-party chain may drop, count or modify a port's packets.
// NAT chains are ignored, because VXLAN packets are not tracked and so never reach them.
func checkChains(tables *nft.Tables, p datapath.Port) error {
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
					return !excludes(r, p, directionOf(ch) == incoming)
				}) {
				found = fmt.Errorf("the firewall chain `%s` may filter %d/udp",
					chainName(ch), p.Port)
				return err
			}
		}
		return err
	})
	return cmp.Or(found, err)
}

// excludes reports whether a rule certainly does not match a port's packets, because of their
// protocol, port, link or, for incoming packets, destination address.
func excludes(r *nftables.Rule, p datapath.Port, in bool) bool {
	const destination = 16 // offset in the IPv4 header
	for i, e := range r.Exprs {
		with, compared := next[*expr.Cmp](r.Exprs[i:])
		switch e := e.(type) {
		case *expr.Counter, *expr.Log, *expr.Dynset, *expr.Objref:
			return false // it takes effect before any later condition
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
		if match, _ := (firewall{}).condition(r, r.Exprs[i:], p); match == no {
			return true
		}
	}
	return false
}

// WatchUnderlay calls changed whenever the result of Underlay may have changed, until ctx is done.
// The kernel sends no notification when it learns a path MTU.
func (h *Host) WatchUnderlay(ctx context.Context, changed func()) error {
	all := func(syscall.NetlinkMessage) bool { return true }
	others := func(m syscall.NetlinkMessage) bool {
		const end = unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_NEWGEN // ends each transaction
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
	for _, w := range []subscription{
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
