package nft

import (
	"crypto/sha256"
	"fmt"
	"os"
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

// namespaceRules returns the table of an overlay's namespace. Egress traffic is masqueraded to the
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
//			oifname UPLINK ct state invalid,untracked drop
//		}
//		chain isolate { type filter hook forward priority -10  # only if Isolated
//			iifname != UPLINK oifname != UPLINK drop
//		}
//		# chain output, chain resets: see resetFilterChains
//		chain asked { type filter hook prerouting priority raw
//			ip daddr GATEWAY th dport 53
//				update @askers4 { ip saddr limit rate over 22000/second burst 2200 packets } drop
//			ip daddr GATEWAY th dport 53 notrack
//		}
//		chain told { type filter hook output priority raw; ip saddr GATEWAY th sport 53 notrack }
//	}
//
// With guests, it also has guestChains. Without an uplink or guests, nothing is tracked, and the
// table has only the rate limit.
func namespaceRules(n datapath.Namespace) table {
	if n.Device == datapath.DeviceProxy {
		return deviceProxyRules()
	}
	t := table{name: tableName, text: "2 uplink " + n.Uplink}
	if n.Uplink != "" {
		toUplink := linkIs(expr.MetaKeyOIFNAME, ExactName(n.Uplink))
		t.chains = append([]chain{
			natChain("postrouting", nftables.ChainHookPostrouting, *nftables.ChainPriorityNATSource,
				slices.Concat(toUplink, []expr.Any{&expr.Masq{}})),
			filterChain("forward", nftables.ChainHookForward, forwardPriority,
				slices.Concat(toUplink, untracked(), verdict(expr.VerdictDrop))),
		}, resetFilterChains()...)
	}
	if !n.Guests.Addrs.IsEmpty() {
		t.text += fmt.Sprintf(" guests 2 %.8x", sha256.Sum256([]byte(n.Guests.Addrs.String())))
		t.chains = append(t.chains, guestChains(n.Guests)...)
		if n.Uplink == "" {
			t.chains = append(t.chains, resetFilterChains()...)
		}
	} else if n.Uplink != "" || routesBetweenSubnets(n) { // replies to a transit address also return to the bridge
		t.text += " redirects"
		t.chains = append(t.chains, redirectsChain())
	}
	if n.TCPMTU != 0 { // so that clampRules is also removed when it is no longer needed
		t.text += " clamped"
	}
	if n.Multicast.IsOn() { // likewise for multicastRules
		t.text += " multicast"
	}
	if needsProof(n) { // likewise for proofRules
		t.text += " proof"
	}
	if n.Isolated {
		t.text += " isolated"
		t.chains = append(t.chains, filterChain("isolate", nftables.ChainHookForward, forwardPriority,
			slices.Concat(compareLink(expr.MetaKeyIIFNAME, ExactName(n.Uplink), expr.CmpOpNeq),
				compareLink(expr.MetaKeyOIFNAME, ExactName(n.Uplink), expr.CmpOpNeq),
				verdict(expr.VerdictDrop))))
	}
	if n.DNSAddrs.IsEmpty() {
		return t
	}
	names := fmt.Sprintf("%x", sha256.Sum256([]byte(n.DNSAddrs.String())))
	t.text += " names " + names[:16] // shortened to fit in a comment
	for _, f := range dnsFamilies {
		t.sets = append(t.sets, tableSet{set: &nftables.Set{
			Name: f.set, KeyType: f.key, Dynamic: true, HasTimeout: true, Timeout: dnsClientTimeout,
			Size: maxDNSClients,
		}})
	}
	t.chains = append(t.chains, dnsChains(n)...)
	return t
}

// routesBetweenSubnets reports whether the namespace has several gateways of one family.
func routesBetweenSubnets(n datapath.Namespace) bool {
	seen := map[bool]bool{}
	for _, gateway := range n.DNSAddrs.All() {
		if seen[gateway.Is4()] {
			return true
		}
		seen[gateway.Is4()] = true
	}
	return false
}

// dnsChains returns the chains that rate-limit each workload's DNS queries and, if the namespace
// forwards, exempt them from connection tracking.
func dnsChains(n datapath.Namespace) []chain {
	raw := *nftables.ChainPriorityRaw
	queries := filterChain("asked", nftables.ChainHookPrerouting, raw)
	replies := filterChain("told", nftables.ChainHookOutput, raw)
	port, notrack := bigEndian(uint16(dnsPort)), []expr.Any{&expr.Notrack{}}
	for _, ip := range n.DNSAddrs.All() {
		f, addr := dnsFamilies[ip.Is4()], ip.AsSlice()
		query := slices.Concat(familyIs(f.proto), payloadIs(atNetwork, f.dstOffset, addr), payloadIs(atTransport, 2, port))
		queries.rules = append(queries.rules, slices.Concat(query, f.rateLimit()))
		if n.Forwards() {
			reply := slices.Concat(familyIs(f.proto), payloadIs(atNetwork, f.srcOffset, addr),
				payloadIs(atTransport, 0, port))
			queries.rules = append(queries.rules, slices.Concat(query, notrack))
			replies.rules = append(replies.rules, slices.Concat(reply, notrack))
		}
	}
	if !n.Forwards() {
		return []chain{queries}
	}
	return []chain{queries, replies}
}

// SetNamespaceRules writes the rules of a network's namespace, or deletes them if it needs none.
func (t *Tables) SetNamespaceRules(ns *os.File, n datapath.Namespace) error {
	if !n.HasRules() {
		return t.In(ns, removeNamespaceRules)
	}
	return t.In(ns, func(c *nftables.Conn) error {
		if err := setGuestReplyRules(c, n.Guests); err != nil {
			return fmt.Errorf("failed to write the nftables bridge table for virtual machines: %w", err)
		}
		if err := setClampRules(c, n.TCPMTU); err != nil {
			return fmt.Errorf("failed to write the nftables bridge table that clamps the TCP segment size: %w", err)
		}
		if err := setMulticastRules(c, n.Multicast); err != nil {
			return fmt.Errorf("failed to write the nftables bridge table for multicast: %w", err)
		}
		if err := setProofRules(c, n); err != nil {
			return fmt.Errorf("failed to write the nftables bridge table that enforces the source guards: %w", err)
		}
		return namespaceRules(n).write(c)
	})
}

// removeNamespaceRules deletes the table, unless it is a VTEP allowlist. That has the same name,
// and exists in the tunnel namespace.
func removeNamespaceRules(c *nftables.Conn) error {
	chains, err := c.ListChainsOfTableFamily(nftables.TableFamilyINet)
	if err != nil {
		return explainUnsupported(fmt.Errorf("failed to list chains: %w", err))
	}
	if slices.ContainsFunc(chains, func(ch *nftables.Chain) bool {
		return ch.Table.Name == tableName && ch.Name == inboundChain
	}) {
		return nil
	}
	return namespaceRules(datapath.Namespace{}).remove(c)
}

// AreNamespaceRulesCurrent reports whether the rules of a network's namespace are up to date.
func (t *Tables) AreNamespaceRulesCurrent(ns *os.File, n datapath.Namespace) (current bool, err error) {
	if !n.HasRules() {
		return true, nil
	}
	err = t.In(ns, func(c *nftables.Conn) (err error) {
		current, err = namespaceRules(n).isCurrent(c)
		if current && !n.Guests.Addrs.IsEmpty() {
			current, err = guestReplyRules(n.Guests).isCurrent(c)
		}
		if current && n.TCPMTU != 0 {
			current, err = clampRules(n.TCPMTU).isCurrent(c)
		}
		if current && needsProof(n) {
			current, err = proofRules(n).isCurrent(c)
		}
		if current && n.Multicast.IsOn() {
			current, err = multicastRules(n.Multicast).isCurrent(c)
		}
		return err
	})
	return current, err
}

// dnsFamily holds the address offsets of an IP family, and its set of DNS clients.
type dnsFamily struct {
	proto                byte
	srcOffset, dstOffset uint32 // offsets
	size                 uint32 // address length
	set                  string
	key                  nftables.SetDatatype
}

var dnsFamilies = map[bool]dnsFamily{ // true for IPv4
	true:  {unix.NFPROTO_IPV4, 12, 16, 4, "askers4", nftables.TypeIPAddr},
	false: {unix.NFPROTO_IPV6, 8, 24, 16, "askers6", nftables.TypeIP6Addr},
}

// rateLimit drops the packets that a source address sends above dnsRate.
func (f dnsFamily) rateLimit() []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: atNetwork, Offset: f.srcOffset, Len: f.size},
		&expr.Dynset{
			SrcRegKey: 1, SetName: f.set, Operation: uint32(unix.NFT_DYNSET_OP_UPDATE),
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
