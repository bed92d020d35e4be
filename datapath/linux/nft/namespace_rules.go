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

	askRate    = 22000 // packets a second to port 53 from one address
	askBurst   = 2200
	askForget  = time.Minute // after which an address that asks no more is forgotten
	mostAskers = 4096        // a bridge has room for 1,023 workloads
)

// namespaceRules are the table of an overlay's namespace. What leaves by an uplink has the uplink's
// address, so that the host never sees the overlay's. What workloads ask for names is bounded for
// each, so that a flood from one fills no socket of all; and with the answers it is not tracked: of
// two questions that leave one port at the same time, each of which makes an entry, one would be
// lost. As nft would print it, for one family:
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
//		# chain output, chain resets: see keepConnections
//		chain asked { type filter hook prerouting priority raw
//			ip daddr GATEWAY th dport 53
//				update @askers4 { ip saddr limit rate over 22000/second burst 2200 packets } drop
//			ip daddr GATEWAY th dport 53 notrack
//		}
//		chain told { type filter hook output priority raw; ip saddr GATEWAY th sport 53 notrack }
//	}
//
// With guests it has guestChains too.
// Without an uplink or guests nothing is tracked, and the first rule of asked is all there is.
func namespaceRules(n datapath.Namespace) table {
	t := table{name: tableName, text: "2 uplink " + n.Uplink}
	if n.Uplink != "" {
		leaves := linkIs(expr.MetaKeyOIFNAME, WholeName(n.Uplink))
		t.chains = append([]chain{
			natChain("postrouting", nftables.ChainHookPostrouting, *nftables.ChainPriorityNATSource,
				slices.Concat(leaves, []expr.Any{&expr.Masq{}})),
			filterChain("forward", nftables.ChainHookForward, forwardPriority,
				slices.Concat(leaves, untracked(), verdict(expr.VerdictDrop))),
		}, keepConnections()...)
	}
	if !n.Guests.Addrs.IsEmpty() {
		t.text += fmt.Sprintf(" guests %.8x", sha256.Sum256([]byte(n.Guests.Addrs.String())))
		t.chains = append(t.chains, guestChains(n.Guests)...)
		if n.Uplink == "" {
			t.chains = append(t.chains, keepConnections()...)
		}
	}
	if n.Isolated {
		t.text += " isolated"
		t.chains = append(t.chains, filterChain("isolate", nftables.ChainHookForward, forwardPriority,
			slices.Concat(linkBegins(expr.MetaKeyIIFNAME, WholeName(n.Uplink), expr.CmpOpNeq),
				linkBegins(expr.MetaKeyOIFNAME, WholeName(n.Uplink), expr.CmpOpNeq),
				verdict(expr.VerdictDrop))))
	}
	if n.Names.IsEmpty() {
		return t
	}
	names := fmt.Sprintf("%x", sha256.Sum256([]byte(n.Names.String())))
	t.text += " names " + names[:16] // a comment holds no more
	for _, f := range askFamilies {
		t.sets = append(t.sets, filled{set: &nftables.Set{
			Name: f.set, KeyType: f.key, Dynamic: true, HasTimeout: true, Timeout: askForget,
			Size: mostAskers,
		}})
	}
	t.chains = append(t.chains, questionChains(n)...)
	return t
}

// questionChains bound what each workload asks for names, and with an uplink track none of it.
func questionChains(n datapath.Namespace) []chain {
	raw := *nftables.ChainPriorityRaw
	asked := filterChain("asked", nftables.ChainHookPrerouting, raw)
	told := filterChain("told", nftables.ChainHookOutput, raw)
	port, notrack := be(uint16(dnsPort)), []expr.Any{&expr.Notrack{}}
	for _, ip := range n.Names.All() {
		f, at := askFamilies[ip.Is4()], ip.AsSlice()
		question := slices.Concat(proto(f.proto), is(atNetwork, f.to, at), is(atTransport, 2, port))
		asked.rules = append(asked.rules, slices.Concat(question, f.tooMany()))
		if n.Forwards() {
			answer := slices.Concat(proto(f.proto), is(atNetwork, f.from, at),
				is(atTransport, 0, port))
			asked.rules = append(asked.rules, slices.Concat(question, notrack))
			told.rules = append(told.rules, slices.Concat(answer, notrack))
		}
	}
	if !n.Forwards() {
		return []chain{asked}
	}
	return []chain{asked, told}
}

// SetNamespaceRules writes them into an open namespace, or deletes them where there are to be none.
func (t *Tables) SetNamespaceRules(ns *os.File, n datapath.Namespace) error {
	if n.Uplink == "" && n.Names.IsEmpty() {
		return t.In(ns, removeNamespaceRules)
	}
	return t.In(ns, func(c *nftables.Conn) error {
		if err := setGuestReplyRules(c, n.Guests); err != nil {
			return fmt.Errorf("write the nftables bridge table for virtual machines: %w", err)
		}
		return namespaceRules(n).write(c)
	})
}

// removeNamespaceRules leaves a table of the same name that is a filter's, as that of tunnels.
func removeNamespaceRules(c *nftables.Conn) error {
	chains, err := c.ListChainsOfTableFamily(nftables.TableFamilyINet)
	if err != nil {
		return explainNFT(fmt.Errorf("list chains: %w", err))
	}
	if slices.ContainsFunc(chains, func(ch *nftables.Chain) bool {
		return ch.Table.Name == tableName && ch.Name == judgeChain
	}) {
		return nil
	}
	return namespaceRules(datapath.Namespace{}).remove(c)
}

// NamespaceRulesStand says whether they are there as they would be written.
func (t *Tables) NamespaceRulesStand(ns *os.File, n datapath.Namespace) (stand bool, err error) {
	if n.Uplink == "" && n.Names.IsEmpty() {
		return true, nil
	}
	err = t.In(ns, func(c *nftables.Conn) (err error) {
		stand, err = namespaceRules(n).stands(c)
		if stand && !n.Guests.Addrs.IsEmpty() {
			stand, err = guestReplyRules(n.Guests).stands(c)
		}
		return err
	})
	return stand, err
}

// askFamily is where a packet of one has its addresses, and the set of those who ask by it.
type askFamily struct {
	proto    byte
	from, to uint32 // offsets
	size     uint32 // bytes of an address
	set      string
	key      nftables.SetDatatype
}

var askFamilies = map[bool]askFamily{ // by whether it is IPv4
	true:  {unix.NFPROTO_IPV4, 12, 16, 4, "askers4", nftables.TypeIPAddr},
	false: {unix.NFPROTO_IPV6, 8, 24, 16, "askers6", nftables.TypeIP6Addr},
}

// tooMany drops what an address sends above its rate.
func (f askFamily) tooMany() []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: atNetwork, Offset: f.from, Len: f.size},
		&expr.Dynset{
			SrcRegKey: 1, SetName: f.set, Operation: uint32(unix.NFT_DYNSET_OP_UPDATE),
			Exprs: []expr.Any{
				&expr.Limit{
					Type: expr.LimitTypePkts, Rate: askRate, Over: true, Unit: expr.LimitTimeSecond,
					Burst: askBurst,
				},
			},
		},
		&expr.Verdict{Kind: expr.VerdictDrop},
	}
}
