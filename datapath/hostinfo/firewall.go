package hostinfo

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// The netdev family has its own hook numbers.
const netdevIngress, netdevEgress = 0, 1

// Traffic directions, as they appear in messages.
const (
	incoming = "incoming traffic"
	outgoing = "outgoing traffic"
)

// directionOf returns the direction of the host's own traffic that passes a base chain, or "" for
// hooks such as forward.
func directionOf(ch *nftables.Chain) string {
	hook := *ch.Hooknum
	if ch.Table.Family == nftables.TableFamilyNetdev {
		return map[nftables.ChainHook]string{netdevIngress: incoming, netdevEgress: outgoing}[hook]
	}
	switch hook {
	case *nftables.ChainHookPrerouting, *nftables.ChainHookInput:
		return incoming
	case *nftables.ChainHookOutput, *nftables.ChainHookPostrouting:
		return outgoing
	}
	return ""
}

// otherFamily reports whether the chain's address family or device excludes all packets for a port.
func otherFamily(ch *nftables.Chain, p datapath.Port) bool {
	f := ch.Table.Family
	return p.At.IsValid() && (f == nftables.TableFamilyIPv4 && !p.At.Is4() ||
		f == nftables.TableFamilyIPv6 && p.At.Is4()) ||
		f == nftables.TableFamilyNetdev && p.Link != "" && ch.Device != "" && ch.Device != p.Link
}

// droppingRules returns a message for each port that is dropped by a specific rule in a base chain.
func (w firewall) droppingRules(
	ch *nftables.Chain, ports []datapath.Port,
) (out []string, err error) {
	what := directionOf(ch)
	for _, p := range ports {
		if otherFamily(ch, p) {
			continue
		}
		in, r, _, err := w.droppingRule(ch, p, maxDepth)
		if err != nil {
			return nil, err
		}
		if r != nil {
			out = append(out, fmt.Sprintf(
				"a rule in the chain `%s` drops %s; run `%s`",
				chainName(in), describeTraffic(what, p), w.unblockPortCommand(ch, in, r, p)))
		}
	}
	return out, nil
}

// droppingRule returns the rule that drops a port's packets in a chain or in one that it calls, and
// the chain that contains the rule. decided reports that evaluation ends here, because the packets
// are dropped or may have been accepted.
func (w firewall) droppingRule(
	ch *nftables.Chain, p datapath.Port, depth int,
) (in *nftables.Chain, _ *nftables.Rule, decided bool, err error) {
	rules, err := w.c.GetRules(ch.Table, ch)
	if err != nil {
		return nil, nil, false, fmt.Errorf("failed to list the rules of %s: %w", chainName(ch), err)
	}
	for _, r := range rules {
		match := w.matchesRule(r, p)
		v, ok := lastExpr(r).(*expr.Verdict)
		switch {
		case match == no:
		case isDropOrReject(lastExpr(r)):
			// A catch-all rule in a base chain is treated as its policy.
			if general := depth == maxDepth && dropsAll(r); match == yes && !general {
				return ch, r, true, nil
			}
		case !ok:
		case v.Kind == expr.VerdictAccept:
			return nil, nil, true, nil
		case v.Kind == expr.VerdictReturn:
			// In a called chain, the caller's remaining rules still apply.
			return nil, nil, match == maybe && depth == maxDepth, nil
		case v.Kind == expr.VerdictJump || v.Kind == expr.VerdictGoto:
			called := w.calledBy(r)
			if called == nil || depth == 0 {
				return nil, nil, true, nil
			}
			in, drops, decided, err := w.droppingRule(called, p, depth-1)
			switch {
			case err != nil || decided && drops == nil,
				match == yes && (decided || v.Kind == expr.VerdictGoto):
				return in, drops, true, err
			}
		}
	}
	return nil, nil, false, nil
}

const maxDepth = 8 // of nested jumps

// matchResult says whether a rule's conditions match all the packets in question. It is maybe if a
// condition is not understood.
type matchResult int

const (
	no matchResult = iota
	maybe
	yes
)

func (w firewall) matchesRule(r *nftables.Rule, p datapath.Port) matchResult {
	return allConditions(r, func(exprs []expr.Any) (matchResult, int) { return w.condition(r, exprs, p) })
}

// allConditions combines the conditions of a rule. first evaluates the first condition in a list of
// expressions, and returns how many of them it used.
func allConditions(r *nftables.Rule, first func([]expr.Any) (matchResult, int)) matchResult {
	all := yes
	for i := 0; i < len(r.Exprs); i++ {
		switch r.Exprs[i].(type) {
		case *expr.Counter, *expr.Log, *expr.Verdict, *expr.Reject, *expr.Target:
			continue
		}
		switch match, used := first(r.Exprs[i:]); match {
		case no:
			return no
		case maybe:
			all = maybe
			fallthrough
		case yes:
			i += used - 1
		}
	}
	return all
}

// protocols maps the values of datapath.Port.Proto, which are names from /etc/protocols, to
// numbers.
var protocols = map[string]byte{
	"tcp": unix.IPPROTO_TCP, "udp": unix.IPPROTO_UDP, "icmp": unix.IPPROTO_ICMP,
	"ipv6-icmp": unix.IPPROTO_ICMPV6,
}

// describeTraffic describes a port's traffic in one direction, such as "incoming traffic to
// 4789/udp".
func describeTraffic(direction string, p datapath.Port) string {
	if p.Port == 0 { // ICMP
		return direction + " over " + p.Proto
	}
	return fmt.Sprintf("%s to %d/%s", direction, p.Port, p.Proto)
}

// condition evaluates the first condition in exprs, and returns how many expressions it used.
func (w firewall) condition(
	r *nftables.Rule, exprs []expr.Any, p datapath.Port,
) (_ matchResult, used int) {
	equal := func(known bool, ok func(data []byte) bool) (matchResult, int) {
		if len(exprs) < 2 {
			return maybe, 1
		}
		cmp, is := exprs[1].(*expr.Cmp)
		switch {
		case !is || !known:
			return maybe, 2
		case ok(cmp.Data) == (cmp.Op == expr.CmpOpEq) &&
			(cmp.Op == expr.CmpOpEq || cmp.Op == expr.CmpOpNeq):
			return yes, 2
		case cmp.Op == expr.CmpOpEq || cmp.Op == expr.CmpOpNeq:
			return no, 2
		}
		return maybe, 2
	}
	proto := func(data []byte) bool {
		return len(data) == 1 && data[0] == protocols[p.Proto]
	}
	switch e := exprs[0].(type) {
	case *expr.Meta:
		switch e.Key {
		case expr.MetaKeyL4PROTO:
			if set, ok := nextExpr[*expr.Lookup](exprs); ok {
				if slices.ContainsFunc(w.elements(r, set), func(s nftables.SetElement) bool { return proto(s.Key) }) == set.Invert {
					return no, 2
				}
				return yes, 2
			}
			return equal(true, proto)
		case expr.MetaKeyNFPROTO:
			return equal(p.At.IsValid(), func(d []byte) bool { return d[0] == rtnl.Family(p.At) })
		case expr.MetaKeyPROTOCOL:
			return equal(p.At.IsValid(), func(d []byte) bool {
				return binary.BigEndian.Uint16(d) == etherType(p.At)
			})
		case expr.MetaKeyIIFNAME, expr.MetaKeyOIFNAME:
			if cmp, ok := nextExpr[*expr.Cmp](exprs); ok && cmp.Op == expr.CmpOpEq &&
				netlink.Text(cmp.Data) == "lo" {
				return no, 2
			}
			return equal(p.Link != "", func(d []byte) bool {
				return strings.HasPrefix(nft.ExactName(p.Link), string(d))
			})
		}
	case *expr.Payload:
		switch {
		// the protocol field of the IPv4 header
		case e.Base == expr.PayloadBaseNetworkHeader && e.Offset == 9 && e.Len == 1:
			return equal(true, proto)
		// source and destination port in one comparison, as in ufw's rule for DHCP
		case e.Base == expr.PayloadBaseTransportHeader && e.Offset == 0 && e.Len == 4:
			if with, ok := nextExpr[*expr.Cmp](exprs); ok && with.Op == expr.CmpOpEq &&
				len(with.Data) == 4 && binary.BigEndian.Uint16(with.Data[2:]) != p.Port {
				return no, 2
			}
		case e.Base == expr.PayloadBaseTransportHeader && e.Offset == 2 && e.Len == 2 &&
			len(exprs) > 1:
			return w.portCondition(r, exprs[1:], binary.BigEndian.AppendUint16(nil, p.Port))
		}
	case *expr.Match:
		return matchCondition(e, p), 1
	case *expr.Ct:
		return w.ctCondition(r, e.Key, exprs)
	}
	return maybe, 1
}

// ctCondition evaluates a conntrack condition. heddle's traffic must be able to start new
// connections and is not NATed, so conditions that require an existing or NATed connection do not
// match.
func (w firewall) ctCondition(
	r *nftables.Rule, key expr.CtKey, exprs []expr.Any,
) (_ matchResult, used int) {
	var bits uint32
	if mask, ok := nextExpr[*expr.Bitwise](exprs); ok && len(mask.Mask) == 4 {
		bits, used = binary.NativeEndian.Uint32(mask.Mask), 3 // including the comparison
	} else if set, ok := nextExpr[*expr.Lookup](exprs); ok {
		used = 2
		for _, v := range w.elements(r, set) {
			bits |= netlink.U32(v.Key)
		}
	}
	const translated = 1<<4 | 1<<5 // IPS_SRC_NAT, IPS_DST_NAT
	switch {
	case bits == 0:
		return maybe, 1
	case key == expr.CtKeySTATE && bits&expr.CtStateBitNEW == 0,
		key == expr.CtKeySTATUS && bits&^translated == 0:
		return no, used
	}
	return maybe, used
}

// matchCondition evaluates an iptables match extension.
func matchCondition(m *expr.Match, p datapath.Port) matchResult {
	ports := func(proto string, to [2]uint16, inverted, whole bool) matchResult {
		switch {
		case proto != p.Proto || !inverted && (p.Port < to[0] || p.Port > to[1]):
			return no
		case whole && !inverted:
			return yes
		}
		return maybe
	}
	state := func(b xt.ConntrackMtinfoBase, mask uint16) matchResult {
		const stateNew = 1 << 3 // XT_CONNTRACK_STATE_BIT(IP_CT_NEW)
		if b.MatchFlags == uint16(xt.ConntrackState) && b.InvertFlags == 0 && mask&stateNew == 0 {
			return no
		}
		return maybe
	}
	all := [2]uint16{0, 0xffff}
	switch i := m.Info.(type) {
	case *xt.Udp:
		return ports("udp", i.DstPorts, i.InvFlags != 0, i.SrcPorts == all)
	case *xt.Tcp:
		return ports("tcp", i.DstPorts, i.InvFlags != 0, i.SrcPorts == all && i.FlagsMask == 0 &&
			i.Option == 0)
	case *xt.Unknown:
		if m.Name == "multiport" && m.Rev == 1 {
			return multiportCondition(*i, p.Port)
		}
	case *xt.ConntrackMtinfo1:
		return state(i.ConntrackMtinfoBase, uint16(i.StateMask))
	case *xt.ConntrackMtinfo2:
		return state(i.ConntrackMtinfoBase, i.StateMask)
	case *xt.ConntrackMtinfo3:
		return state(i.ConntrackMtinfoBase, i.StateMask)
	}
	if m.Name == "comment" {
		return yes
	}
	return maybe
}

// multiportCondition evaluates a struct xt_multiport_v1, which ufw uses for lists of ports.
func multiportCondition(info []byte, port uint16) matchResult {
	const destination, maxPorts = 1, 15            // XT_MULTIPORT_DESTINATION, XT_MULTI_PORTS
	const ports, startsRange, inverted = 2, 32, 47 // offsets
	if len(info) <= inverted || info[0] != destination {
		return maybe
	}
	at := func(i int) uint16 { return binary.NativeEndian.Uint16(info[ports+2*i:]) }
	listed := false
	for i := range min(int(info[1]), maxPorts) {
		listed = listed || port == at(i) || info[startsRange+i] != 0 && at(i) < port && port < at(i+1)
	}
	if listed == (info[inverted] != 0) {
		return no
	}
	return yes
}

// portCondition evaluates the comparison of a port with a set, a range or one or two bounds.
func (w firewall) portCondition(
	r *nftables.Rule, exprs []expr.Any, port []byte,
) (all matchResult, used int) {
	if r, ok := exprs[0].(*expr.Range); ok {
		inside := string(r.FromData) <= string(port) && string(port) <= string(r.ToData)
		if inside == (r.Op == expr.CmpOpEq) {
			return yes, 2
		}
		return no, 2
	}
	if _, ok := exprs[0].(*expr.Cmp); !ok {
		if w.matchesPort(r, exprs[0], port) {
			return yes, 2
		}
		return no, 2
	}
	all, used = yes, 1
	for _, e := range exprs {
		cmp, ok := e.(*expr.Cmp)
		if !ok {
			break
		}
		used++
		d := bytes.Compare(port, cmp.Data)
		if ok := map[expr.CmpOp]bool{
			expr.CmpOpEq: d == 0, expr.CmpOpNeq: d != 0, expr.CmpOpLt: d < 0, expr.CmpOpLte: d <= 0,
			expr.CmpOpGt: d > 0, expr.CmpOpGte: d >= 0,
		}[cmp.Op]; !ok {
			all = no
		}
	}
	return all, used
}

func nextExpr[E expr.Any](exprs []expr.Any) (e E, ok bool) {
	if len(exprs) > 1 {
		e, ok = exprs[1].(E)
	}
	return e, ok
}

func etherType(a netip.Addr) uint16 {
	if a.Is4() {
		return unix.ETH_P_IP
	}
	return unix.ETH_P_IPV6
}
