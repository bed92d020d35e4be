package nft

import (
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/heddle-net/heddle/datapath"
)

// masqueradedTable implements datapath.MasqueradedClients. As nft would print it, for one family:
//
//	table inet heddle-masqueraded {
//		chain from-0 { ct original ip saddr @hosts4 return; ct original ip saddr CIDR return; counter name denied drop }
//		chain postrouting { type filter hook postrouting priority srcnat + 10
//			oifname != "hd-*" accept;  ct status != snat accept;  ct direction reply accept
//			# the host's processes, workloads and other containers do count as the host
//			iif 0 accept;  iifname "hd-*" accept;  meta iifkind "bridge" accept
//			ip daddr 169.254.128.1 tcp dport 8080 jump from-0
//		}
//	}
var masqueradedTable = inet(tableName + "-masqueraded")

func masqueradedClientRules(t *table, m datapath.MasqueradedClients) {
	t.addCounters(policyDenied)
	t.addHosts(m.Hosts)

	isLocal := []expr.Any{&expr.Meta{Key: expr.MetaKeyIIF, Register: 1}, &expr.Cmp{Register: 1, Data: make([]byte, 4)}}
	rules := [][]expr.Any{
		acceptIf(compareLink(expr.MetaKeyOIFNAME, m.Uplinks, expr.CmpOpNeq)),
		acceptIf(ctBits(expr.CtKeySTATUS, ctStatusSNAT, expr.CmpOpEq)),
		acceptIf(directionIs(expr.CtDirReply)),
		acceptIf(isLocal),
		acceptIf(linkIs(expr.MetaKeyIIFNAME, m.Uplinks)),
		acceptIf(linkIs(metaInKind, ExactName("bridge"))),
	}

	chains := map[string]string{} // ports with the same clients share one
	for _, filter := range m.Filters {
		f := familyOf(filter.At.Addr())
		key := fmt.Sprint(f.suffix, filter.From)
		if chains[key] == "" {
			chains[key] = fmt.Sprint("from-", len(chains))
			t.addChain(chains[key], f.admitOriginalSources(filter.From)...)
		}

		port := datapath.PortForward{Proto: filter.Proto, Count: filter.Count, To: []datapath.Backend{{At: filter.At}}}
		rules = append(rules, slices.Concat(matchForwarded(port), jumpTo(chains[key])))
	}
	t.chains = append(t.chains, filterChain("postrouting", nftables.ChainHookPostrouting, checkPriority, rules...))
}

// admitOriginalSources returns the rules that drop a packet unless a selector matches its source before NAT.
func (f inetFamily) admitOriginalSources(from []datapath.Selector) (rules [][]expr.Any) {
	source := &expr.Ct{Key: expr.CtKeySRCIP6, Register: 1, Direction: expr.CtDirOriginal}
	if f.is4() {
		source.Key = expr.CtKeySRCIP
	}

	for _, s := range from {
		var match []expr.Any
		if s.Kind.HasPrefix() {
			if familyOf(s.Prefix.Addr()) != f {
				continue
			}
			match = append([]expr.Any{source}, inPrefix(s.Prefix, expr.CmpOpEq)...)
		}
		for _, p := range s.Except.All() {
			if familyOf(p.Addr()) == f {
				match = append(append(match, source), inPrefix(p, expr.CmpOpNeq)...)
			}
		}

		switch s.Kind {
		case datapath.SelectHost, datapath.SelectHostPrefix:
			match = append(match, source, inSet(hostsSet+f.suffix))
		case datapath.SelectOutside, datapath.SelectOutsidePrefix:
			match = append(match, source, notInSet(hostsSet+f.suffix))
		}
		rules = append(rules, append(match, verdict(expr.VerdictReturn)...))
	}
	return append(rules, dropAs(policyDenied))
}

// MasqueradedDenied returns how many packets of masqueraded clients the host's filters have dropped.
func (t *Tables) MasqueradedDenied() (denied uint64, err error) {
	err = t.onHost(func(c *Conn) error {
		packets, err := c.counters(masqueradedTable)
		denied = packets[policyDenied]
		return err
	})
	return denied, err
}
