package nft

import (
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

const (
	dnsPort = 53

	dnsRate          = 22000 // packets per second to port 53 from one address
	dnsBurst         = 2200
	dnsClientTimeout = time.Minute // after which an idle client is forgotten
	maxDNSClients    = 4096        // a bridge has at most 1,023 ports
)

var gatewayTable = inet(tableName)

func renderGateway(g datapath.Gateway, tables []*table, _ map[tableID]*table) error {
	if !g.Guests.Addrs.IsEmpty() {
		guestReplyRules(tables[0], g.Guests)
	}
	gatewayRules(tables[1], g)
	return nil
}

// gatewayRules fills in the table of an overlay's namespace. Egress traffic is masqueraded to the
// uplink's address, so that the host never sees overlay addresses.
//
// DNS queries are rate-limited per workload, so that one cannot fill the shared socket. Queries and
// replies are untracked: two queries sent at once from one port would race to create a conntrack
// entry, and one would be dropped. As nft would print it, for one family:
//
//	table inet heddle {
//		set askers4 { type ipv4_addr; size 4096; flags dynamic,timeout; timeout 1m }
//		chain postrouting { type nat hook postrouting priority srcnat; oifname UPLINK masquerade }
//		chain forward { type filter hook forward priority -10
//			ct state invalid,untracked oifname UPLINK drop
//			tcp flags syn tcp option maxseg size set rt mtu
//		}
//		chain isolate { type filter hook forward priority -10  # only if Isolated
//			iifname != UPLINK oifname != UPLINK drop
//		}
//		# chain output, chain resets: see resetFilterChains
//		chain asked { type filter hook prerouting priority raw
//			tcp dport != 53 accept;  udp dport != 53 accept
//			ip daddr GATEWAY th dport 53
//				update @askers4 { ip saddr limit rate over 22000/second burst 2200 packets } drop
//			ip daddr GATEWAY th dport 53 notrack
//			ECHO ip saddr TRANSIT ip daddr TRANSIT notrack
//		}
//		chain told { type filter hook output priority raw
//			ip saddr GATEWAY th sport 53 notrack
//			ECHO ip saddr TRANSIT ip daddr TRANSIT notrack
//		}
//	}
//
// With guests, it also has guestChains. Without an uplink or guests, nothing is tracked, and the
// table has only the rate limit.
func gatewayRules(t *table, g datapath.Gateway) {
	uplink, drop := ExactName(g.Uplink), verdict(expr.VerdictDrop)
	if g.Uplink != "" {
		toUplink := linkIs(expr.MetaKeyOIFNAME, uplink)
		forward := [][]expr.Any{slices.Concat(untracked(), toUplink, drop)}
		if HasPayloadWrites() {
			forward = append(forward, clampToRoute())
		}
		t.chains = []chain{
			natChain("postrouting", nftables.ChainHookPostrouting, *nftables.ChainPriorityNATSource,
				slices.Concat(toUplink, []expr.Any{&expr.Masq{}})),
			filterChain("forward", nftables.ChainHookForward, forwardPriority, forward...),
		}
	}
	if g.Forwards() {
		t.chains = append(t.chains, resetFilterChains()...)
	}

	if !g.Guests.Addrs.IsEmpty() {
		t.chains = append(t.chains, guestChains(g.Guests)...)
	} else if g.Uplink != "" || routesBetweenSubnets(g) { // replies to a transit address also return to the bridge
		t.chains = append(t.chains, redirectsChain())
	}

	if g.Isolated {
		t.chains = append(t.chains, filterChain("isolate", nftables.ChainHookForward, forwardPriority, slices.Concat(
			compareLink(expr.MetaKeyIIFNAME, uplink, expr.CmpOpNeq),
			compareLink(expr.MetaKeyOIFNAME, uplink, expr.CmpOpNeq), drop)))
	}

	if !g.DNSAddrs.IsEmpty() {
		for _, f := range families {
			t.named[f.dnsClientsSet()] = namedSet{
				key: f.addrType(), flags: dynamic, timeout: dnsClientTimeout, size: maxDNSClients, holdsLimits: true,
			}
		}
		t.chains = append(t.chains, dnsChains(g)...)
	}
}

// routesBetweenSubnets reports whether the namespace has several gateways of one family.
func routesBetweenSubnets(g datapath.Gateway) bool {
	seen := map[bool]bool{}
	for _, gateway := range g.DNSAddrs.All() {
		if seen[gateway.Is4()] {
			return true
		}
		seen[gateway.Is4()] = true
	}
	return false
}

// dnsChains returns the chains that rate-limit each workload's DNS queries and, if the namespace
// forwards, exempt them and the probes of the data path from connection tracking.
func dnsChains(g datapath.Gateway) []chain {
	raw := *nftables.ChainPriorityRaw
	queries := filterChain("asked", nftables.ChainHookPrerouting, raw)
	replies := filterChain("told", nftables.ChainHookOutput, raw)
	port, notrack := bigEndian(uint16(dnsPort)), []expr.Any{&expr.Notrack{}}

	// Every routed packet passes this chain.
	for _, proto := range []byte{unix.IPPROTO_TCP, unix.IPPROTO_UDP} {
		queries.rules = append(queries.rules, acceptIf(protocolIs(proto), payloadIsNot(atTransport, dstPortOffset, port)))
	}
	for _, ip := range g.DNSAddrs.All() {
		f, addr := familyOf(ip), ip.AsSlice()
		query := slices.Concat(familyIs(f.proto), payloadIs(atNetwork, f.dstOffset, addr),
			payloadIs(atTransport, 2, port))
		queries.rules = append(queries.rules, slices.Concat(query, f.dnsRateLimit()))
		if g.Forwards() {
			reply := slices.Concat(familyIs(f.proto), payloadIs(atNetwork, f.srcOffset(), addr),
				payloadIs(atTransport, 0, port))
			queries.rules = append(queries.rules, slices.Concat(query, notrack))
			replies.rules = append(replies.rules, slices.Concat(reply, notrack))
		}
	}

	if !g.Forwards() {
		return []chain{queries}
	}
	queries.rules = append(queries.rules, untrackProbes(g)...)
	replies.rules = append(replies.rules, untrackProbes(g)...)
	return []chain{queries, replies}
}

// untrackProbes returns the rules for the probes of the data path. ICMP errors between the same addresses
// belong to translated connections, and stay tracked.
func untrackProbes(g datapath.Gateway) (rules [][]expr.Any) {
	for _, subnet := range g.Transit.All() {
		for _, isRequest := range []bool{true, false} {
			isEcho := familyOf(subnet.Addr()).isEcho(isRequest)
			rules = append(rules, slices.Concat(sourceIn(subnet), destinationIn(subnet), isEcho, []expr.Any{&expr.Notrack{}}))
		}
	}
	return rules
}

// dnsClientsSet returns the name of the set that holds a rate limit for each source address.
func (f inetFamily) dnsClientsSet() string { return "askers" + f.suffix }

// dnsRateLimit drops the packets that a source address sends above dnsRate.
func (f inetFamily) dnsRateLimit() []expr.Any {
	return []expr.Any{
		f.loadSourceAddr(),
		&expr.Dynset{
			SrcRegKey: 1, SetName: f.dnsClientsSet(), Operation: uint32(unix.NFT_DYNSET_OP_UPDATE),
			Exprs: []expr.Any{
				&expr.Limit{
					Type: expr.LimitTypePkts, Rate: dnsRate, Over: true, Unit: expr.LimitTimeSecond,
					Burst: dnsBurst,
				},
			},
		},
		&expr.Verdict{Kind: expr.VerdictDrop},
	}
}
