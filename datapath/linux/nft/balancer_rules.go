package nft

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// A balancer is a table in the workload's namespace. As nft would print it, for IPv4:
//
//	table inet heddle-services {
//		map ports4 { type ipv4_addr . inet_proto . inet_service : verdict;
//			elements = { VIP . tcp . 80 : goto spread4-2 } }
//		map backends4 { counter
//			type ipv4_addr . inet_proto . inet_service . mark : ipv4_addr . inet_service
//			elements = { VIP . tcp . 80 . 0 : BACKEND . 8080, VIP . tcp . 80 . 1 : … } }
//		set vips4 { type ipv4_addr; elements = { VIP } }
//		chain output { type nat hook output priority dstnat + 10; jump services }
//		chain prerouting { type nat hook prerouting priority dstnat + 10; jump services }
//		chain services {
//			ip daddr . meta l4proto . th dport vmap @ports4
//			ip daddr . meta l4proto . th dport & 0 vmap @ports4  # port 0: all other ports
//			ip daddr @vips4 goto refuse
//		}
//		chain refuse {
//			meta l4proto tcp reject with tcp reset
//			reject
//		}
//		chain spread4-2 {
//			dnat ip to ip daddr . meta l4proto . th dport . numgen random mod 2 map @backends4
//			dnat ip to ip daddr . meta l4proto . th dport & 0 . numgen random mod 2 map @backends4
//		}
//	}
//
// The cost of a transaction grows with the number of sets and chains in a table. So all VIPs share
// the maps, VIPs with the same number of backends share a chain, and changing a VIP changes only
// elements.
//
// Only the first packet of a flow traverses these rules; conntrack translates the rest. DNAT happens
// before address resolution and the packet is routed again, so a workload can be its own backend.
const (
	balancerTable   = tableName + "-services"
	balancerChain   = "services"
	rejectChain     = "refuse"
	pickChainPrefix = "spread" // prefix of the chains that pick a backend
	// Increase balancerVersion when the rules change, so that existing tables are rewritten.
	balancerVersion = 2

	// -90 as an unsigned number. The workload's own DNAT and REDIRECT rules, at -100, take
	// precedence, so a transparent proxy sees the virtual IP.
	balancerPriority = 1<<32 - 90
)

// balancerHooks are the base chains: for the workload's own packets, and for those it forwards.
var balancerHooks = []struct {
	chain string
	hook  uint32
}{{"output", unix.NF_INET_LOCAL_OUT}, {"prerouting", unix.NF_INET_PRE_ROUTING}}

// inetFamily holds the values that differ between IPv4 and IPv6.
type inetFamily struct {
	ports, backends, vips string // set names

	suffix             string // "4" or "6", a suffix for names
	proto              byte   // NFPROTO_*
	dstOffset, addrLen uint32 // offset and length of the destination address
	addrTypeID         uint32 // nft's data type for an address
	nextReg            uint32 // the first free register after an address in register 1
}

var families = [2]inetFamily{
	{"ports4", "backends4", "vips4", "4", unix.NFPROTO_IPV4, 16, 4, 7, unix.NFT_REG32_01},
	{"ports6", "backends6", "vips6", "6", unix.NFPROTO_IPV6, 24, 16, 8, unix.NFT_REG32_04},
}

func familyOf(a netip.Addr) inetFamily {
	if a.Is4() {
		return families[0]
	}
	return families[1]
}

// nft's data type numbers, the bits that each takes in a concatenated type, and kernel constants. A
// backend's index is typed as a mark, a 32-bit number, because nft cannot list a map whose key
// contains an integer of unspecified size.
const (
	typeIDProto, typeIDPort, typeIDMark = 12, 13, 19
	typeIDBits                          = 6

	setMap        = 8
	setExpression = 17 // NFTA_SET_EXPR
	dataVerdict   = 0xffffff00
	verdictGoto   = 1<<32 - 4 // NFT_GOTO as an unsigned number
)

func protoNumber(proto string) byte {
	switch proto {
	case "udp":
		return unix.IPPROTO_UDP
	case "sctp":
		return unix.IPPROTO_SCTP
	}
	return unix.IPPROTO_TCP
}

// frontendKey encodes a frontend as a map key. Each field is padded to four bytes.
func frontendKey(f datapath.Frontend) []byte {
	return bigEndian(f.Addr.AsSlice(), protoNumber(f.Proto), make([]byte, 3), f.Port, uint16(0))
}

// parseFrontendKey decodes the frontend at the start of a key.
func parseFrontendKey(f inetFamily, key []byte) (out datapath.Frontend, ok bool) {
	n := int(f.addrLen)
	if len(key) < n+8 {
		return out, false
	}
	out.Addr, _ = netip.AddrFromSlice(key[:n])
	out.Proto = conntrack.Protocols[key[n]]
	out.Port = binary.BigEndian.Uint16(key[n+4:])
	return out, out.Proto != ""
}

// slotKey returns the map key for backend n of a frontend. The index is in host byte order, as
// numgen produces it.
func slotKey(f datapath.Frontend, n int) []byte {
	return binary.NativeEndian.AppendUint32(frontendKey(f), uint32(n))
}

// parseSlotKey is the inverse of slotKey.
func parseSlotKey(f inetFamily, key []byte) (out datapath.Frontend, n int, ok bool) {
	if len(key) != int(f.addrLen)+12 {
		return out, 0, false
	}
	out, ok = parseFrontendKey(f, key)
	return out, int(netlink.U32(key[f.addrLen+8:])), ok
}

// encodeBackend encodes a backend as a map value, and parseBackend decodes it.
func encodeBackend(b netip.AddrPort) []byte {
	return bigEndian(b.Addr().AsSlice(), b.Port(), uint16(0))
}

func parseBackend(f inetFamily, data []byte) (b netip.AddrPort, ok bool) {
	if len(data) < int(f.addrLen)+2 {
		return b, false
	}
	a, ok := netip.AddrFromSlice(data[:f.addrLen])
	return netip.AddrPortFrom(a, binary.BigEndian.Uint16(data[f.addrLen:])), ok
}

// backendChain returns the name of the chain for a number of backends.
func backendChain(f inetFamily, backends int) string {
	if backends == 0 {
		return rejectChain
	}
	return fmt.Sprintf("%s%s-%d", pickChainPrefix, f.suffix, backends)
}

// parseBackendChain is the inverse of backendChain.
func parseBackendChain(f inetFamily, chain string) (n int, ok bool) {
	if chain == rejectChain {
		return 0, true
	}
	number, ok := strings.CutPrefix(chain, pickChainPrefix+f.suffix+"-")
	n, err := strconv.Atoi(number)
	return n, ok && err == nil && chain == backendChain(f, n)
}

// pickRules returns the rules of the chain that picks one of a number of backends: the first for
// a port that has its own entry, the second for all other ports, which it does not translate.
func pickRules(f inetFamily, backends int) []balancerRule {
	chain := backendChain(f, backends)
	pick := []expr.Any{
		&expr.Numgen{Register: f.nextReg + 2, Modulus: uint32(backends), Type: unix.NFT_NG_RANDOM},
		&expr.Lookup{SourceRegister: 1, DestRegister: 1, IsDestRegSet: true, SetName: f.backends},
	}
	address := expr.NAT{
		Type: expr.NATTypeDestNAT, Family: uint32(f.proto), RegAddrMin: 1, RegAddrMax: 1,
	}
	port := address
	port.RegProtoMin, port.RegProtoMax, port.Specified = f.nextReg, f.nextReg, true
	comments := pickComments(chain)
	return []balancerRule{
		{chain, slices.Concat(f.loadFrontend(), pick, []expr.Any{&port}), comments[0]},
		{chain, slices.Concat(f.loadAnyPortFrontend(), pick, []expr.Any{&address}), comments[1]},
	}
}

// pickComments returns the comments of the rules that pickRules returns for a chain.
func pickComments(chain string) []string {
	comment := fmt.Sprintf("heddle services %d.%s", balancerVersion, chain)
	return []string{comment, comment + " any port"}
}

// loadDestAddr loads a packet's destination address into register 1. loadFrontend also loads its
// protocol and port.
func (f inetFamily) loadDestAddr() []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1},
		&expr.Cmp{Register: 1, Data: []byte{f.proto}},
		&expr.Payload{DestRegister: 1, Base: atNetwork, Offset: f.dstOffset, Len: f.addrLen},
	}
}

func (f inetFamily) loadFrontend() []expr.Any {
	return append(f.loadDestAddr(), &expr.Meta{Key: expr.MetaKeyL4PROTO, Register: f.nextReg},
		&expr.Payload{DestRegister: f.nextReg + 1, Base: atTransport, Offset: 2, Len: 2})
}

// loadAnyPortFrontend is like loadFrontend, but with port 0. It masks the port because nft cannot list a
// constant in a concatenation.
func (f inetFamily) loadAnyPortFrontend() []expr.Any {
	return append(f.loadFrontend(), &expr.Bitwise{
		SourceRegister: f.nextReg + 1, DestRegister: f.nextReg + 1, Len: 2,
		Mask: make([]byte, 2), Xor: make([]byte, 2),
	})
}

// balancerRule is a rule of the balancer's table.
type balancerRule struct {
	chain   string
	exprs   []expr.Any
	comment string
}

// sharedRules returns the rules that all VIPs have in common.
func sharedRules() (rules []balancerRule) {
	add := func(chain string, exprs ...expr.Any) {
		rules = append(rules, balancerRule{
			chain, exprs, fmt.Sprintf("heddle services %d.%d", balancerVersion, len(rules)),
		})
	}
	add(rejectChain, append(protocolIs(unix.IPPROTO_TCP),
		&expr.Reject{Type: unix.NFT_REJECT_TCP_RST})...)
	add(rejectChain, &expr.Reject{
		Type: unix.NFT_REJECT_ICMPX_UNREACH, Code: unix.NFT_REJECT_ICMPX_PORT_UNREACH,
	})
	// Without a NAT rule the kernel tracks no connections, and untracked packets skip NAT chains.
	for _, f := range families {
		rules = append(rules, pickRules(f, 1)...)
	}
	for _, f := range families {
		ports := &expr.Lookup{SourceRegister: 1, IsDestRegSet: true, SetName: f.ports}
		add(balancerChain, append(f.loadFrontend(), ports)...)
		add(balancerChain, append(f.loadAnyPortFrontend(), ports)...)
	}
	for _, f := range families {
		add(balancerChain, append(f.loadDestAddr(), &expr.Lookup{SourceRegister: 1, SetName: f.vips},
			&expr.Verdict{Kind: expr.VerdictGoto, Chain: rejectChain})...)
	}
	for _, h := range balancerHooks {
		add(h.chain, &expr.Verdict{Kind: expr.VerdictJump, Chain: balancerChain})
	}
	return rules
}

func isShared(chain string) bool {
	return slices.ContainsFunc(sharedRules(), func(r balancerRule) bool { return r.chain == chain })
}

// balancerMessage starts a message about the balancer's table. The first attribute is the table name in every
// type of message.
func balancerMessage(typ, flags uint16) *netlink.Message {
	return netlink.Request(unix.NFNL_SUBSYS_NFTABLES<<8|typ, flags,
		netlink.Netfilter(unix.NFPROTO_INET, 0)).
		Str(unix.NFTA_TABLE_NAME, balancerTable)
}

// sharedMessages returns the messages that create the table with the sets and chains that all VIPs
// share.
func sharedMessages() (all []*netlink.Message, err error) {
	all = append(all, balancerMessage(unix.NFT_MSG_NEWTABLE, unix.NLM_F_CREATE))
	for i, f := range families {
		key := f.addrTypeID<<(2*typeIDBits) | typeIDProto<<typeIDBits | typeIDPort
		all = append(all,
			newSet(f.ports, 3*i, setMap, key, f.addrLen+8).BE32(unix.NFTA_SET_DATA_TYPE, dataVerdict),
			withCounter(newSet(f.backends, 3*i+1, setMap, key<<typeIDBits|typeIDMark, f.addrLen+12).
				BE32(unix.NFTA_SET_DATA_TYPE, f.addrTypeID<<typeIDBits|typeIDPort).
				BE32(unix.NFTA_SET_DATA_LEN, f.addrLen+4)),
			newSet(f.vips, 3*i+2, 0, f.addrTypeID, f.addrLen))
	}
	all = append(all, newChain(rejectChain), newChain(backendChain(families[0], 1)),
		newChain(backendChain(families[1], 1)), newChain(balancerChain))
	for _, h := range balancerHooks {
		m := newChain(h.chain).Str(unix.NFTA_CHAIN_TYPE, "nat")
		m.Nest(unix.NFTA_CHAIN_HOOK|unix.NLA_F_NESTED, func() {
			m.BE32(unix.NFTA_HOOK_HOOKNUM, h.hook).BE32(unix.NFTA_HOOK_PRIORITY, balancerPriority)
		})
		all = append(all, m)
	}
	for _, r := range sharedRules() {
		m, err := newRule(r.chain, r.exprs, r.comment)
		if err != nil {
			return nil, err
		}
		all = append(all, m)
	}
	return all, nil
}

func newChain(name string) *netlink.Message {
	return balancerMessage(unix.NFT_MSG_NEWCHAIN, unix.NLM_F_CREATE).Str(unix.NFTA_CHAIN_NAME, name)
}

func newRule(chain string, exprs []expr.Any, comment string) (*netlink.Message, error) {
	m := balancerMessage(unix.NFT_MSG_NEWRULE, unix.NLM_F_CREATE|unix.NLM_F_APPEND).
		Str(unix.NFTA_RULE_CHAIN, chain)
	if err := addRule(m, unix.NFPROTO_INET, exprs, comment); err != nil {
		return nil, fmt.Errorf("failed to encode a rule of chain %s: %w", chain, err)
	}
	return m, nil
}

// newSet starts a message that creates a set. index must be unique within the transaction.
func newSet(name string, index int, flags, kind, length uint32) *netlink.Message {
	return balancerMessage(unix.NFT_MSG_NEWSET, unix.NLM_F_CREATE).Str(unix.NFTA_SET_NAME, name).
		BE32(unix.NFTA_SET_FLAGS, flags).
		BE32(unix.NFTA_SET_KEY_TYPE, kind).BE32(unix.NFTA_SET_KEY_LEN, length).
		BE32(unix.NFTA_SET_ID, uint32(index+1))
}

// withCounter makes a set count the packets that match each element.
func withCounter(m *netlink.Message) *netlink.Message {
	m.Nest(setExpression|unix.NLA_F_NESTED, func() {
		m.Str(unix.NFTA_EXPR_NAME, "counter")
		m.Nest(unix.NFTA_EXPR_DATA|unix.NLA_F_NESTED, func() {})
	})
	return m
}

// setElement is an element of a set or a map. A map element has either data or a chain.
type setElement struct {
	key   []byte
	data  []byte
	chain string
	end   bool // it ends an interval
}

func addElement(m *netlink.Message, e setElement) {
	if e.end {
		m.BE32(unix.NFTA_SET_ELEM_FLAGS, unix.NFT_SET_ELEM_INTERVAL_END)
	}
	m.Nest(unix.NFTA_SET_ELEM_KEY|unix.NLA_F_NESTED, func() {
		m.Bytes(unix.NFTA_DATA_VALUE, e.key)
	})
	switch {
	case e.data != nil:
		m.Nest(unix.NFTA_SET_ELEM_DATA|unix.NLA_F_NESTED, func() {
			m.Bytes(unix.NFTA_DATA_VALUE, e.data)
		})
	case e.chain != "":
		m.Nest(unix.NFTA_SET_ELEM_DATA|unix.NLA_F_NESTED, func() {
			m.Nest(unix.NFTA_DATA_VERDICT|unix.NLA_F_NESTED, func() {
				m.BE32(unix.NFTA_VERDICT_CODE, verdictGoto).Str(unix.NFTA_VERDICT_CHAIN, e.chain)
			})
		})
	}
}
