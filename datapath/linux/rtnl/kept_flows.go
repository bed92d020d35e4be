package rtnl

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

const (
	// protoKept marks the rules and routes of kept flows, which the reconciler does not manage.
	protoKept = protoHeddle + 2
	// keptTables plus a link's index is the table of the flows that stay on that link.
	keptTables = 200000
	// keptPriority is the last before the main table's, so a workload's own rules come first.
	keptPriority = 32765
	// maxFlowRules limits the rules of one call, because the kernel scans them for each lookup.
	maxFlowRules = 256
)

// Flow identifies a connected socket.
type Flow struct {
	Proto       uint8
	Local, Peer netip.AddrPort
}

// KeepFlows routes flows through a link and gateway, whatever the main table says:
//
//	ip route add PEER via GATEWAY dev LINK table TABLE
//	ip rule add from LOCAL ipproto PROTO sport PORT dport PORT lookup TABLE
//
// Beyond maxFlowRules, one rule for each local address serves all its flows.
func (h *Conn) KeepFlows(link int32, via netip.Addr, flows []Flow) error {
	table := keptTables + int(link)
	peers, selectors := map[netip.Addr]bool{}, map[Flow]bool{}
	for _, f := range flows {
		peers[f.Peer.Addr()] = true
		if len(flows) > maxFlowRules {
			f = Flow{Local: netip.AddrPortFrom(f.Local.Addr(), 0)}
		}
		selectors[f] = true
	}

	for peer := range peers {
		route := newRoute(link, datapath.Route{Prefix: netip.PrefixFrom(peer, peer.BitLen()), Via: via}, protoKept)
		route.Table = table
		if err := h.do(func(n *netlink.Handle) error { return n.RouteReplace(route) }); err != nil {
			return fmt.Errorf("failed to add a route to %s: %w", peer, err)
		}
	}
	for f := range selectors {
		err := h.do(func(n *netlink.Handle) error { return n.RuleAdd(f.rule(table)) })
		if err != nil && !errors.Is(err, unix.EEXIST) {
			return fmt.Errorf("failed to add a routing rule for %s: %w", f.Local, err)
		}
	}
	return nil
}

// rule returns the rule that selects a flow or, if it has no protocol, its local address.
func (f Flow) rule(table int) *netlink.Rule {
	local := f.Local.Addr()
	rule := netlink.NewRule()
	rule.Family = int(Family(local))
	rule.Priority = keptPriority
	rule.Protocol = protoKept
	rule.Table = table
	rule.Src = ipNet(netip.PrefixFrom(local, local.BitLen()))

	if f.Proto != 0 {
		rule.IPProto = int(f.Proto)
		rule.Sport = netlink.NewRulePortRange(f.Local.Port(), f.Local.Port())
		rule.Dport = netlink.NewRulePortRange(f.Peer.Port(), f.Peer.Port())
	}
	return rule
}

// ReleaseFlows undoes KeepFlows in one address family, for the links that release selects.
func (h *Conn) ReleaseFlows(family int, release func(link int32) bool) error {
	rules, err := list(h, func(n *netlink.Handle) ([]netlink.Rule, error) { return n.RuleList(family) })
	if err != nil && !errors.Is(err, unix.EOPNOTSUPP) && !errors.Is(err, unix.EAFNOSUPPORT) {
		return fmt.Errorf("failed to list routing rules: %w", err)
	}

	tables := map[uint32]bool{}
	for _, r := range rules {
		if r.Protocol != protoKept || r.Family != family || !release(int32(r.Table-keptTables)) {
			continue
		}
		tables[uint32(r.Table)] = true
		if err := h.do(func(n *netlink.Handle) error { return n.RuleDel(&r) }); IgnoreNotFound(err) != nil {
			return fmt.Errorf("failed to delete a routing rule: %w", err)
		}
	}
	if len(tables) == 0 {
		return nil
	}

	routes, err := h.Routes()
	for _, r := range routes {
		if r.protocol != protoKept || !tables[r.Table] || int(Family(r.Prefix.Addr())) != family {
			continue
		}
		route := newRoute(r.Link, datapath.Route{Prefix: r.Prefix, Via: r.via}, protoKept)
		route.Table = int(r.Table)
		if err := h.do(func(n *netlink.Handle) error { return n.RouteDel(route) }); IgnoreNotFound(err) != nil {
			return fmt.Errorf("failed to delete the route to %s: %w", r.Prefix, err)
		}
	}
	return err
}
