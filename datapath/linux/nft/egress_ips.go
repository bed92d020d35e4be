package nft

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
)

// egressIPTable implements egress IPs (docs/dev/decisions/0065). As nft would print it in a network's
// namespace, for one family:
//
//	table inet heddle-egress-ips {
//		set known { type ether_addr }    # all local workloads
//		set local-1 { type ether_addr }  # those that egress IP 1 selects
//		set remote4-1 { type ipv4_addr }
//		chain select { type filter hook prerouting priority -70
//			iifname != "br0" accept
//			ct direction reply accept
//			fib daddr oifname != "uplink" accept
//			ether daddr != GATEWAY goto remote
//			ip daddr EXEMPT accept
//			ether saddr != @known drop
//			ether saddr @local-1 ip daddr TO meta mark set MARK accept
//		}
//		chain remote {
//			ip daddr EXEMPT drop
//			ip saddr @remote4-1 ip daddr TO meta mark set TRANSLATE+1 accept
//			drop
//		}
//		chain forward { type filter hook forward priority -9; meta mark REJECT reject }
//		chain translate { type nat hook postrouting priority srcnat - 11
//			meta mark TRANSLATE+1 snat ip to INNER
//		}
//		chain check { type filter hook postrouting priority srcnat + 10
//			oifname "vxlan0" meta mark set 0      # or the host would route the VXLAN packet by it
//			oifname "uplink" meta mark NODE drop  # the route to the gateway is missing
//			meta mark TRANSLATE+1 ip saddr != INNER drop  # an older flow
//		}
//	}
//
// On the host, it translates before the masquerade rules of heddle and other programs:
//
//	chain translate { type nat hook postrouting priority srcnat - 11
//		ip saddr INNER snat ip to SOURCE
//		ip saddr POOL drop  # a network still translates for an egress IP that has moved
//	}
var egressIPTable = inet(tableName + "-egress-ips")

const (
	// egressRejectMark marks packets to reject. Adding the number of an egress IP gives the mark of
	// the packets to translate for it.
	egressRejectMark = 0x68640100

	selectPriority    = afterDestinationNAT + 10
	translatePriority = beforeSourceNAT - 1
	checkPriority     = 110 // after source NAT
)

func egressIPRules(t *table, e datapath.EgressIPs) {
	t.commentText = countedComment
	t.kept.basis = egressNumbers(e.Rules)
	if keys := keptKeys(e.Kept); len(keys) > 0 {
		t.kept.has = func(e namedElement) bool { return strings.HasPrefix(e.set, remoteWorkloads) && keys[e.key] }
	}

	translate := natChain("translate", nftables.ChainHookPostrouting, translatePriority)
	for _, s := range e.Sources {
		if match, snat, ok := sourceNAT(s); ok {
			translate.rules = append(translate.rules, slices.Concat(match, snat))
		}
	}
	for _, pool := range e.Pools {
		translate.rules = append(translate.rules, dropIf(sourceIn(pool)))
	}
	if len(e.Rules) == 0 { // the host's table
		t.chains = []chain{translate}
		return
	}

	translations, checks := markedEgressRules(e)
	translate.rules = append(translate.rules, translations...)
	reject := append(hasPacketMark(egressRejectMark), &expr.Reject{
		Type: unix.NFT_REJECT_ICMPX_UNREACH, Code: unix.NFT_REJECT_ICMPX_ADMIN_PROHIBITED,
	})

	addEgressWorkloads(t, e.Workloads)
	t.chains = []chain{
		{name: "remote", rules: remoteEgressRules(t, e)},
		filterChain("select", nftables.ChainHookPrerouting, selectPriority, localEgressRules(t, e)...),
		filterChain("forward", nftables.ChainHookForward, forwardPriority+1, reject),
		translate,
		filterChain("check", nftables.ChainHookPostrouting, checkPriority, checks...),
	}
}

// markedEgressRules returns the rules that translate marked packets, and those that drop a marked
// packet which is about to leave with the wrong source address.
func markedEgressRules(e datapath.EgressIPs) (translations, checks [][]expr.Any) {
	toDevice := linkIs(expr.MetaKeyOIFNAME, ExactName(e.Device))
	toUplink := linkIs(expr.MetaKeyOIFNAME, ExactName(e.Uplink))
	checks = append(checks, slices.Concat(toDevice, setPacketMark(0)))

	seenMarks, seenAddrs := map[uint16]bool{}, map[netip.Addr]bool{}
	for _, r := range e.Rules {
		if r.Action == datapath.EgressForward && !seenMarks[r.Mark] {
			seenMarks[r.Mark] = true
			checks = append(checks, dropIf(toUplink, hasPacketMark(uint32(r.Mark))))
		}
		if !r.Inner.IsValid() || seenAddrs[r.Inner] {
			continue
		}
		seenAddrs[r.Inner] = true

		f := familyOf(r.Inner)
		marked := slices.Concat(familyIs(f.proto), hasPacketMark(egressMark(r)))
		translations = append(translations, slices.Concat(marked, snatTo(r.Inner)))
		checks = append(checks, dropIf(marked, payloadIsNot(atNetwork, f.srcOffset(), r.Inner.AsSlice())))
	}
	return translations, checks
}

// egressNumbers returns a digest of the numbers of egress IPs, by which sets of workloads are named.
func egressNumbers(rules []datapath.EgressRule) string {
	numbers := map[string]uint8{}
	for _, r := range rules {
		numbers[r.Name] = r.Number
	}
	return fmt.Sprintf("%.8x", sha256.Sum256(fmt.Append(nil, numbers)))
}

const knownWorkloads, remoteWorkloads = "known", "remote"

func egressLocalSet(number uint8) string { return fmt.Sprint("local-", number) }

func egressRemoteSet(f inetFamily, number uint8) string {
	return fmt.Sprint(remoteWorkloads, f.suffix, "-", number)
}

func addEgressWorkloads(t *table, all []datapath.EgressWorkload) {
	macs := namedSet{key: nftables.TypeEtherAddr}
	for _, w := range all {
		if w.MAC != (datapath.MAC{}) {
			t.put(knownWorkloads, macs, w.MAC[:], nil)
			for _, number := range w.Selected {
				t.put(egressLocalSet(number), macs, w.MAC[:], nil)
			}
			continue
		}

		for _, number := range w.Selected {
			for _, ip := range w.IPs {
				f := familyOf(ip)
				t.put(egressRemoteSet(f, number), namedSet{key: f.addrType()}, ip.AsSlice(), nil)
			}
		}
	}
}

// localEgressRules returns the rules that select outbound packets, and mark those of local
// workloads. They match the source MAC, which covers any additional addresses of a workload.
func localEgressRules(t *table, e datapath.EgressIPs) [][]expr.Any {
	notRoutedToUplink := []expr.Any{
		&expr.Fib{Register: 1, FlagDADDR: true, ResultOIFNAME: true},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: []byte(ExactName(e.Uplink))},
	}
	rules := [][]expr.Any{
		acceptIf(compareLink(expr.MetaKeyIIFNAME, ExactName(e.Bridge), expr.CmpOpNeq)),
		acceptIf(directionIs(expr.CtDirReply)),
		acceptIf(notRoutedToUplink),
		slices.Concat(payloadIsNot(atLink, 0, e.GatewayMAC[:]), goTo("remote")),
	}
	for _, p := range e.Exempt {
		rules = append(rules, acceptIf(destinationIn(p)))
	}

	sourceMAC := &expr.Payload{DestRegister: 1, Base: atLink, Offset: 6, Len: 6}
	if e.IsSelective() {
		var isUnknown []expr.Any // without known workloads, it matches every packet
		if t.hasSet(knownWorkloads) {
			isUnknown = append(fromEthernet(), sourceMAC, notInSet(knownWorkloads))
		}
		rules = append(rules, dropIf(isUnknown))
	}

	for _, r := range e.Rules {
		switch set := egressLocalSet(r.Number); {
		case r.All:
			rules = append(rules, append(destinationIn(r.To), egressAction(r)...))
		case t.hasSet(set):
			rules = append(rules, slices.Concat(fromEthernet(), macIn(sender, set), destinationIn(r.To), egressAction(r)))
		}
	}
	return rules
}

// remoteEgressRules returns the rules for outbound packets that other nodes have forwarded. They
// drop all that this node is not the gateway for.
func remoteEgressRules(t *table, e datapath.EgressIPs) (rules [][]expr.Any) {
	drop := verdict(expr.VerdictDrop)
	for _, p := range e.Exempt {
		rules = append(rules, append(destinationIn(p), drop...))
	}
	for _, r := range e.Rules {
		if r.Action != datapath.EgressTranslate {
			continue
		}

		match := destinationIn(r.To)
		if !r.All { // the set exists even if it is empty, so that the rules do not depend on other nodes
			f := familyOf(r.To.Addr())
			set := egressRemoteSet(f, r.Number)
			t.named[set] = namedSet{key: f.addrType()}
			match = append(match, f.loadSourceAddr(), inSet(set))
		}
		rules = append(rules, append(match, egressAction(r)...))
	}
	return append(rules, drop)
}

func egressAction(r datapath.EgressRule) []expr.Any {
	if r.Action == datapath.EgressDrop {
		return verdict(expr.VerdictDrop)
	}
	return append(setPacketMark(egressMark(r)), verdict(expr.VerdictAccept)...)
}

func egressMark(r datapath.EgressRule) uint32 {
	switch r.Action {
	case datapath.EgressForward:
		return uint32(r.Mark)
	case datapath.EgressTranslate:
		return egressRejectMark + uint32(r.Number)
	}
	return egressRejectMark
}

// SetEgressIPs is like SetTable, or like DelTable if e has no rules. It then deletes the conntrack
// entries with another translation than e needs, which would block a flow for as long as it sends.
// addrs returns the namespace's own addresses.
func (c *Conn) SetEgressIPs(e datapath.EgressIPs, addrs func() ([]netip.Prefix, error)) error {
	prev := c.egressFlowsMatch
	c.egressFlowsMatch = nil
	if c.installed[egressIPTable] == nil { // flows may have started while the table was altered
		prev = nil
	}

	var want datapath.Table
	if len(e.Rules)+len(e.Sources) > 0 {
		want = e
	}
	if _, err := c.setTables(datapath.KeyOf(e), want); err != nil {
		return err
	}

	if prev == nil || !e.KeepsFlows(*prev) {
		own, err := addrs()
		if err != nil {
			return err
		}
		stale := staleEgressFlow(e, own)
		if e.NS == (datapath.NS{}) {
			stale = staleHostEgressFlow(e.Sources)
		}
		if err := conntrack.DeleteAnyProtocol(c.Conn, e.NS, stale); err != nil {
			return err
		}
	}
	c.egressFlowsMatch = &e
	return nil
}

// staleEgressFlow returns a function that reports whether an outbound flow in a network's namespace
// has another source translation than a new one would get.
func staleEgressFlow(e datapath.EgressIPs, own []netip.Prefix) func(conntrack.Flow) bool {
	match, mayBeUnknown := e.Matcher(), e.MayLack()
	connected := func(a netip.Addr) bool {
		return slices.ContainsFunc(own, func(p netip.Prefix) bool { return p.Contains(a) })
	}
	isOwn := func(a netip.Addr) bool {
		return slices.ContainsFunc(own, func(p netip.Prefix) bool { return p.Addr() == a })
	}

	return func(f conntrack.Flow) bool {
		from, to, translated := f.Source.Addr(), f.Frontend.Addr, f.ReplyDest.Addr()
		isOutbound := connected(from) && !isOwn(from) && !connected(to) && !connected(f.Backend.Addr())
		if !isOutbound || mayBeUnknown(from) {
			return false
		}

		switch r, ok := match(from, to); {
		case !ok, r.Action == datapath.EgressTranslate && !r.Inner.IsValid():
			return !isOwn(translated) // not masqueraded
		case r.Action == datapath.EgressTranslate:
			return translated != r.Inner
		}
		return translated != from
	}
}

// staleHostEgressFlow returns a function that reports whether the host translates a flow from an
// intermediate address to another address than its egress IP.
func staleHostEgressFlow(sources []datapath.UplinkSource) func(conntrack.Flow) bool {
	return func(f conntrack.Flow) bool {
		return slices.ContainsFunc(sources, func(s datapath.UplinkSource) bool {
			return f.Source.Addr() == s.Inner && f.ReplyDest.Addr() != s.Source
		})
	}
}
