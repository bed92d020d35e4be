package nft

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
)

// EngineMark marks queries that are meant for Docker's embedded resolver in a container's
// namespace, and must not be redirected to heddle's. It also exempts heddle's replies from corrections.
const EngineMark = 0x68646e73

// ResolverRedirect sends the DNS queries that a workload addresses to a loopback address to other
// ports of that address, so that port 53 stays free for the workload's own DNS server. Packets with
// EngineMark are exempt. As nft would print it, and the same for tcp:
//
//	table inet heddle-names {
//		chain output { type nat hook output priority dstnat - 1
//			ip daddr 127.0.0.11 udp dport 53 meta mark != 0x68646e73 dnat ip to 127.0.0.11:PORT
//		}
//		chain drain { type filter hook output priority raw; ip saddr 127.0.0.11 udp sport 53 notrack }
//	}
//
// The chain drain is for an upgrade from a release that listened on port 53. A tracked reply from the
// old socket would claim the client's flow for that port again.
type ResolverRedirect struct {
	From     netip.AddrPort
	UDP, TCP uint16
	// Fallback selects the rules of fallbackTable instead. The sockets must have IP_TRANSPARENT.
	Fallback Fallback
	// Corrections apply to the engine's answers under a Fallback. The sockets must have EngineMark.
	Corrections []Correction
	Forwarder   netip.Addr // the source of heddle's own queries to From, whose answers are not corrected

	// Others are further servers whose queries go to the same sockets, or for IPv6 to the ports UDP6 and
	// TCP6 of ::1. Their only Fallback is FallbackAfterRefusal.
	Others     []netip.Addr
	UDP6, TCP6 uint16
}

// RedirectResolver installs the redirect in a namespace, unless it is already there.
func (t *Tables) RedirectResolver(ns datapath.NS, r ResolverRedirect) error {
	return t.setRedirect(ns, r, r.table())
}

// RemoveResolverRedirect removes the redirect for an address from a namespace.
func (t *Tables) RemoveResolverRedirect(ns datapath.NS, from netip.AddrPort) error {
	return t.setRedirect(ns, ResolverRedirect{From: from}, newTable(redirectTable))
}

// setRedirect installs a table and, if that changed anything, deletes the UDP flows that r would not
// have translated. A client that keeps its socket, such as nginx, would never leave them.
func (t *Tables) setRedirect(ns datapath.NS, r ResolverRedirect, rules *table) error {
	c, err := t.openAt(ns)
	if err != nil {
		return err
	}
	defer c.Close()
	defer t.ownPorts.remember(c.id)

	changed, err := c.install(rules)
	if err != nil {
		return fmt.Errorf("failed to update the DNS redirect in %s: %w", ns, err)
	}
	if !changed && len(rules.chains) > 0 {
		return nil
	}

	frontend := datapath.Frontend{Addr: r.From.Addr(), Proto: "udp", Port: r.From.Port()}
	err = conntrack.Delete(c.Conn, ns, func(f conntrack.Flow) bool {
		if f.Frontend != frontend {
			return r.isStaleFlowToOther(f)
		}
		return r.Fallback != NoFallback || f.Backend.Port() != r.UDP
	})
	if datapath.FaultOf(err) == datapath.Unsupported {
		return nil // the flows time out instead
	}
	return err
}

// isStaleFlowToOther reports whether a UDP flow to one of Others leads to a former socket, or predates the redirect.
func (r ResolverRedirect) isStaleFlowToOther(f conntrack.Flow) bool {
	isQuery := f.Frontend.Proto == "udp" && f.Frontend.Port == r.From.Port()
	wasRedirected := f.Backend.Addr() == r.From.Addr() || f.Backend.Addr() == netip.IPv6Loopback()
	isToFormerSocket := wasRedirected && f.Backend.Port() != r.UDP && f.Backend.Port() != r.UDP6

	// A flow with NAT belongs to the workload's own rules, as when it is a router for others.
	isDirect := slices.Contains(r.Others, f.Frontend.Addr) && !f.IsDNAT() && f.Source == f.ReplyDest
	return isQuery && (isToFormerSocket || isDirect && f.Zone() != ownQueryZone)
}

var redirectTable = inet(tableName + "-names")

func (r ResolverRedirect) table() *table {
	if r.Fallback == FallbackAfterRefusal {
		return r.refusalTable()
	}
	if r.Fallback != NoFallback {
		return r.fallbackTable()
	}

	t := newTable(redirectTable)
	t.chains = []chain{
		translateChain(r.translations()...),
		r.drainChain(),
	}
	t.chains = append(t.chains, r.ownQueryChains()...)
	return t
}

// ownQueryZone must differ from the zone of freshFlowChains, or the queries there would match these entries.
const ownQueryZone = dnsPort + 1

// ownQueryChains tracks heddle's UDP queries to Others in a zone of their own. Their entries have no DNAT, so a
// client that reused the source port would bypass the redirect. Replies stay in the default zone.
func (r ResolverRedirect) ownQueryChains() []chain {
	if len(r.Others) == 0 || !canSetZones() {
		return nil
	}

	setZone := []expr.Any{
		&expr.Immediate{Register: 1, Data: binary.NativeEndian.AppendUint16(nil, ownQueryZone)},
		setOriginalZone{},
	}
	queries := filterChain("own-queries", nftables.ChainHookOutput, *nftables.ChainPriorityRaw)
	for _, addr := range r.Others {
		server := ResolverRedirect{From: netip.AddrPortFrom(addr, dnsPort)}
		queries.rules = append(queries.rules, slices.Concat(server.isToResolver(), udpPortIs(dnsPort), hasPacketMark(EngineMark), setZone))
	}
	return []chain{queries}
}

func (r ResolverRedirect) translations() (rules [][]expr.Any) {
	for _, server := range append([]netip.Addr{r.From.Addr()}, r.Others...) {
		to, udp, tcp := r.From.Addr(), r.UDP, r.TCP
		if server.Is6() {
			to, udp, tcp = netip.IPv6Loopback(), r.UDP6, r.TCP6
		}
		one := ResolverRedirect{From: netip.AddrPortFrom(server, r.From.Port())}
		rules = append(rules, one.translateTo(unix.IPPROTO_UDP, to, udp), one.translateTo(unix.IPPROTO_TCP, to, tcp))
	}
	return rules
}

func translateChain(rules ...[]expr.Any) chain {
	return natChain("output", nftables.ChainHookOutput, *nftables.ChainPriorityNATDest-1, rules...)
}

func (r ResolverRedirect) translateTo(proto byte, addr netip.Addr, port uint16) []expr.Any {
	return slices.Concat(
		r.isToResolver(), protocolIs(proto), payloadIs(atTransport, dstPortOffset, bigEndian(r.From.Port())),
		lacksEngineMark(), translateDestination(addr, port))
}

func translateDestination(addr netip.Addr, port uint16) []expr.Any {
	return []expr.Any{
		&expr.Immediate{Register: 1, Data: addr.AsSlice()},
		&expr.Immediate{Register: 2, Data: bigEndian(port)},
		&expr.NAT{
			Type: expr.NATTypeDestNAT, Family: uint32(familyOf(addr).proto), RegAddrMin: 1, RegProtoMin: 2, Specified: true,
		},
	}
}

// drainChain exempts the replies from port 53 from connection tracking, after the given rules.
func (r ResolverRedirect) drainChain(rules ...[]expr.Any) chain {
	notrack := append(r.isReplyFrom(r.From.Port()), &expr.Notrack{})
	return filterChain("drain", nftables.ChainHookOutput, *nftables.ChainPriorityRaw, append(rules, notrack)...)
}

func (r ResolverRedirect) isToResolver() []expr.Any {
	f := familyOf(r.From.Addr())
	return slices.Concat(familyIs(f.proto), payloadIs(atNetwork, f.dstOffset, r.From.Addr().AsSlice()))
}

func (r ResolverRedirect) isReplyFrom(port uint16) []expr.Any {
	addr := r.From.Addr()
	return slices.Concat(
		sourceIn(netip.PrefixFrom(addr, addr.BitLen())),
		protocolIs(unix.IPPROTO_UDP), payloadIs(atTransport, srcPortOffset, bigEndian(port)))
}

func lacksEngineMark() []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyMARK, Register: 1},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: nativeEndian(EngineMark)},
	}
}

// GenerationIn returns a namespace's nftables generation, which changes with every transaction.
func (t *Tables) GenerationIn(ns datapath.NS) (uint32, error) {
	c, err := t.openAt(ns)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	return c.generation()
}
