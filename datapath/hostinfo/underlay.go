package hostinfo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"syscall"

	"github.com/vishvananda/netlink"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// Underlay is a snapshot of the host settings that apply to the VXLAN packets of all nodes.
type Underlay struct {
	Link  string
	Index int32

	local        netip.AddrPort
	mtu          int
	firewall     ruleset.Ruleset
	policyRouted bool
}

// Hop is the next hop toward a node. Next is invalid if there is no route, or if the node's packets
// must pass the host's IP stack because of Obstacle.
type Hop struct {
	Next     netip.Addr
	MTU      int // path MTU in bytes
	Obstacle error
}

// Underlay reads the settings for VXLAN packets from and to a local address. If they keep the
// packets of all nodes from bypassing the host's IP stack, it returns an error that says why.
func (h *Host) Underlay(local netip.AddrPort) (Underlay, error) {
	if !local.Addr().Is4() {
		return Underlay{}, errors.New("the underlay is IPv6")
	}
	name, _, err := h.LinkMTU(local.Addr())
	if err != nil {
		return Underlay{}, err
	}

	c, err := h.open(datapath.NS{})
	if err != nil {
		return Underlay{}, err
	}
	defer c.Close()
	link, err := c.LinkByName(name)
	if err != nil {
		return Underlay{}, err
	}

	routing, err := c.PolicyRouting()
	if routing.Selector != "" {
		return Underlay{}, fmt.Errorf("a routing rule (`ip rule`) selects by %s", routing.Selector)
	}
	if err := cmp.Or(err, checkLink(c, link), checkXFRM(c)); err != nil {
		return Underlay{}, err
	}

	u := Underlay{Link: name, Index: link.Index, local: local, mtu: link.MTU, policyRouted: routing.Custom}
	err = netns.Visit(c.File, func() (err error) {
		u.firewall, err = readBypassedRules(link)
		return err
	})
	return u, err
}

// readBypassedRules returns the firewall rules that the fast path would bypass on a link. The calling
// thread must be in the host's namespace.
func readBypassedRules(link rtnl.Link) (ruleset.Ruleset, error) {
	tables, err := rawnl.Dial(unix.NETLINK_NETFILTER)
	if err != nil {
		return ruleset.Ruleset{}, err
	}
	defer tables.Close()

	if link.Kind == "bridge" && !ScrubsRedirects() {
		if err := checkBridgeFilters(tables, link.Name); err != nil {
			return ruleset.Ruleset{}, err
		}
	}
	return ruleset.Read(tables, nft.IsOurs)
}

// Hops returns the next hop toward each node.
func (h *Host) Hops(u Underlay, nodes []netip.Addr) (map[netip.Addr]Hop, error) {
	c, err := h.open(datapath.NS{})
	if err != nil {
		return nil, err
	}
	defer c.Close()

	hops := make(map[netip.Addr]Hop, len(nodes))
	for _, node := range nodes {
		hops[node] = u.hop(c, node)
	}
	return hops, nil
}

func (u Underlay) hop(c *rtnl.Conn, node netip.Addr) Hop {
	if !node.Is4() {
		return Hop{}
	}

	local, port := u.local.Addr(), u.local.Port()
	outgoing := rtnl.UDPFlow{From: local, To: netip.AddrPortFrom(node, port)}
	route, err := c.RouteOf(outgoing)
	if err != nil || route.Kind != unix.RTN_UNICAST {
		return Hop{}
	}
	if plain, _ := c.HasPlainRoute(outgoing); !plain || route.Link != u.Index {
		return Hop{Obstacle: fmt.Errorf("the route to %s does not have exactly one next hop on %s", node, u.Link)}
	}

	if u.policyRouted {
		incoming, err := c.RouteOf(rtnl.UDPFlow{From: node, To: u.local, In: u.Index})
		if err != nil || incoming.Kind != unix.RTN_LOCAL {
			return Hop{Obstacle: fmt.Errorf("a routing rule (`ip rule`) diverts packets from %s", node)}
		}
	}

	flow := ruleset.Flow{Local: local, Peer: node, Port: port, Link: u.Link, Index: u.Index}
	if err := u.firewall.Check(flow); err != nil {
		return Hop{Obstacle: err}
	}
	return Hop{Next: route.NextHop(node), MTU: min(cmp.Or(route.MTU, u.mtu), u.mtu)}
}

// checkLink returns an error unless l is a plain Ethernet link or a bridge, without tc filters.
func checkLink(c *rtnl.Conn, l rtnl.Link) error {
	ethernet, err := c.IsEthernet(l.Index)
	isPlain := slices.Contains([]string{"", "veth", "vlan", "bond", "macvlan", "bridge"}, l.Kind)
	if !ethernet || !isPlain {
		return cmp.Or(err, fmt.Errorf("%s is not a plain Ethernet link", l.Name))
	}

	_, others, err := c.IngressFilters(l.Index)
	if len(others) > 0 {
		return fmt.Errorf("%s has an ingress tc filter (%s)", l.Name, others[0])
	}
	return err
}

// checkBridgeFilters returns an error if a bridge may give a frame a conntrack state before the fast
// path sees it. The inner packet would carry that state into the workload's namespace. The calling
// thread must be in the host's namespace.
func checkBridgeFilters(tables *rawnl.Conn, bridge string) error {
	filtered, err := ruleset.HasBridgeChains(tables, nft.IsOurs)
	_, statErr := os.Stat("/proc/sys/net/bridge")
	if hasBrNetfilter := statErr == nil; filtered || hasBrNetfilter {
		return fmt.Errorf("%s is a bridge with br_netfilter or bridge rules, which requires Linux 6.15", bridge)
	}
	return err
}

// xfrmGroupPolicy is XFRMNLGRP_POLICY from linux/xfrm.h.
const xfrmGroupPolicy = 4

// checkXFRM returns an error if the host has IPsec policies.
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

// CheckLegacyTables returns an error if the host has iptables-legacy tables. The kernel sends no
// notification when they are created.
func (h *Host) CheckLegacyTables() error {
	tables, err := h.LegacyTables()
	if len(tables) > 0 {
		return errors.New("the host has iptables-legacy tables, which heddle cannot read")
	}
	return err
}

// WatchUnderlay calls changed whenever the result of Underlay or Hops may have changed, until ctx
// is done. The kernel sends no notification when it learns a path MTU.
func (h *Host) WatchUnderlay(ctx context.Context, changed func()) error {
	routingGroups := []int{
		unix.RTNLGRP_LINK, unix.RTNLGRP_TC, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV4_RULE, unix.RTNLGRP_NEXTHOP,
	}
	subscriptions := []subscription{
		{protocol: unix.NETLINK_NETFILTER, relevant: changesForeignTable, groups: []int{unix.NFNLGRP_NFTABLES}},
		{protocol: unix.NETLINK_XFRM, relevant: anyMessage, groups: []int{xfrmGroupPolicy}},
		{protocol: unix.NETLINK_ROUTE, relevant: isNotAboutOurLink, groups: routingGroups},
	}

	g, ctx := errgroup.WithContext(ctx)
	for _, sub := range subscriptions {
		g.Go(func() error { return unlessUnsupported(h.watch(ctx, sub, changed)) })
	}
	return g.Wait()
}

// changesForeignTable reports whether m is about an nftables table that is not heddle's.
func changesForeignTable(m syscall.NetlinkMessage) bool {
	const endOfTransaction = unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_NEWGEN
	return m.Header.Type != endOfTransaction && !nft.IsOurs(nft.TableOf(m))
}

func isNotAboutOurLink(m syscall.NetlinkMessage) bool {
	if m.Header.Type != unix.RTM_NEWLINK && m.Header.Type != unix.RTM_DELLINK {
		return true
	}
	link := rtnl.ParseLink(m.Data)
	return !link.Ours()
}
