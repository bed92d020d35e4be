package nft

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// A balancer is a table in the workload's namespace. In nft's syntax, for IPv4 (nft lists the keys
// differently; see throughMark):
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
var balancerTable = inet(tableName + "-services")

const (
	balancerChain   = "services"
	rejectChain     = "refuse"
	pickChainPrefix = "spread" // prefix of the chains that pick a backend

	// The workload's own DNAT and REDIRECT rules, at -100, take
	// precedence, so a transparent proxy sees the virtual IP.
	balancerPriority = -90
)

// balancerHooks are the base chains: for the workload's own packets, and for those it forwards.
var balancerHooks = []chain{
	natChain("output", nftables.ChainHookOutput, balancerPriority),
	natChain("prerouting", nftables.ChainHookPrerouting, balancerPriority),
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
func pickRules(f inetFamily, backends int, version string) []balancerRule {
	chain := backendChain(f, backends)
	index := f.nextReg + 2
	pick := slices.Concat(f.pickBackend(picker{backends: backends}, index), throughMark([]uint32{index}),
		[]expr.Any{fromMap(f.backends)})

	toAddr := expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(f.proto), RegAddrMin: 1, RegAddrMax: 1}
	toAddrPort := toAddr
	toAddrPort.RegProtoMin, toAddrPort.RegProtoMax = f.nextReg, f.nextReg
	toAddrPort.Specified = true

	ownPort := slices.Concat(f.loadFrontend(), pick, []expr.Any{&toAddrPort})

	// nft cannot load the mask of loadAnyPortFrontend in a dnat statement.
	clearPort := []expr.Any{unlistedZero(f.nextReg + 1), &expr.Meta{Key: expr.MetaKeyL4PROTO, Register: f.nextReg}}
	anyPort := slices.Concat(f.loadFrontend(), clearPort, pick, []expr.Any{&toAddr})
	comments := pickComments(chain, version)
	return []balancerRule{
		{chain: chain, exprs: ownPort, comment: comments[0]},
		{chain: chain, exprs: anyPort, comment: comments[1]},
	}
}

// pickComments returns the comments of the rules that pickRules returns for a chain.
func pickComments(chain, version string) []string {
	comment := fmt.Sprintf("heddle services %s.%s", version, chain)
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
func sharedRules(version string) (rules []balancerRule) {
	add := func(chain string, exprs ...expr.Any) {
		comment := fmt.Sprintf("heddle services %s.%d", version, len(rules))
		rules = append(rules, balancerRule{chain: chain, exprs: exprs, comment: comment})
	}

	add(rejectChain, append(protocolIs(unix.IPPROTO_TCP),
		&expr.Reject{Type: unix.NFT_REJECT_TCP_RST})...)
	add(rejectChain, &expr.Reject{
		Type: unix.NFT_REJECT_ICMPX_UNREACH, Code: unix.NFT_REJECT_ICMPX_PORT_UNREACH,
	})

	// Without a NAT rule the kernel tracks no connections, and untracked packets skip NAT chains.
	for _, f := range families {
		rules = append(rules, pickRules(f, 1, version)...)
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
		add(h.name, &expr.Verdict{Kind: expr.VerdictJump, Chain: balancerChain})
	}
	return rules
}

func isShared(chain string) bool {
	return slices.ContainsFunc(sharedRules(""), func(r balancerRule) bool { return r.chain == chain })
}

// balancerVersion identifies the rules of balancers, which are the same in all of them.
var balancerVersion = sync.OnceValue(func() string {
	all, _ := sharedMessages("") // an error is reported when a balancer is written
	return versionOf(digestOf(all))
})

// sharedMessages returns the messages that create the table with the sets and chains that all VIPs
// share.
func sharedMessages(version string) (_ []*netlink.Message, err error) {
	t := newTable(balancerTable)
	for _, f := range families {
		t.named[f.ports] = namedSet{key: f.addrPortKey(), data: nftables.TypeVerdict}
		t.named[f.vips] = namedSet{key: f.addrType()}
		// A backend's index is typed as a mark, a 32-bit number, because nft cannot list a map whose key
		// contains an integer of unspecified size.
		t.named[f.backends] = namedSet{
			key:    nftables.MustConcatSetType(f.addrType(), nftables.TypeInetProto, nftables.TypeInetService, nftables.TypeMark),
			data:   nftables.MustConcatSetType(f.addrType(), nftables.TypeInetService),
			counts: true,
		}
	}

	for _, name := range []string{rejectChain, backendChain(families[0], 1), backendChain(families[1], 1), balancerChain} {
		t.addChain(name)
	}
	t.chains = append(t.chains, balancerHooks...)

	t.encodedRules, err = balancerRuleMessages(sharedRules(version))
	return t.replacement(newTable(balancerTable)), err
}

func balancerRuleMessages(rules []balancerRule) (all []*netlink.Message, err error) {
	for _, r := range rules {
		m, err := balancerTable.ruleMessage(r.chain, r.exprs)
		if err != nil {
			return nil, err
		}
		all = append(all, withComment(m, r.comment))
	}
	return all, nil
}
