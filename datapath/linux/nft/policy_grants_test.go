package nft

import (
	"math/rand/v2"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

func TestPortBlocksCoverTheirRangeExactly(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 1000 {
		a, b := 1+r.IntN(65535), 1+r.IntN(65535)
		first, last := min(a, b), max(a, b)
		next := first
		for _, block := range portBlocks([]datapath.PortRange{{Proto: 6, First: uint16(first), Last: uint16(last)}}) {
			if int(block.first) != next || block.first&block.scope.portMask() != block.first {
				t.Fatalf("%d-%d: block %+v is not aligned or does not start at %d", first, last, block, next)
			}
			next += int(^block.scope.portMask()) + 1
		}
		if next != last+1 {
			t.Fatalf("%d-%d: the blocks end at %d", first, last, next-1)
		}
	}
}

func TestIntervalsSelectTheLongestPrefix(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		var rule datapath.PolicyRule
		for range 1 + r.IntN(12) {
			p := netip.PrefixFrom(netip.AddrFrom4([4]byte{byte(r.IntN(256))}), r.IntN(7)).Masked()
			rule.To = append(rule.To, datapath.Selector{Kind: datapath.SelectPrefix, Prefix: p})
		}
		c := classify(&datapath.Policy{PolicySpec: datapath.PolicySpec{Rules: []datapath.PolicyRule{rule}}})
		elements := c.intervals("set", true)
		for i := range 256 {
			a := netip.AddrFrom4([4]byte{byte(i)})
			var got, want string
			for _, e := range elements {
				if e.key <= string(a.AsSlice()) {
					got = e.data
				}
			}
			longest := -1
			for number, p := range c.prefixes {
				if p.Contains(a) && p.Bits() > longest {
					longest, want = p.Bits(), classKey(uint32(number+1))
				}
			}
			if got != want {
				t.Fatalf("%v: %s has class %x, want %x", c.prefixes, a, got, want)
			}
		}
	}
}

func TestTooManyGrantsAreRefused(t *testing.T) {
	all := []datapath.Selector{{Kind: datapath.SelectTag, Name: "all"}}
	s := datapath.PolicySpec{Rules: []datapath.PolicyRule{{From: all, To: all, Ports: []datapath.PortRange{{}}}}}
	for i := range 2000 {
		own := []datapath.Selector{{Kind: datapath.SelectTag, Name: string(rune(0x100 + i))}}
		s.Rules = append(s.Rules, datapath.PolicyRule{From: own, To: own})
		s.Members = append(s.Members, datapath.PolicyMember{Tags: []string{"all", own[0].Name}, Port: "port"})
	}
	if err := new(Conn).SetPolicy(datapath.NewPolicy(s)); datapath.FaultOf(err) != datapath.Unsupported {
		t.Errorf("got %v, want a refusal", err)
	}
}

func TestOnlyPairsWithALocalClassGetGrants(t *testing.T) {
	const members = 10000
	all := datapath.Selector{Kind: datapath.SelectTag, Name: "all"}
	s := datapath.PolicySpec{Rules: []datapath.PolicyRule{{From: []datapath.Selector{all}}}}
	for i := range members {
		own := datapath.Selector{Kind: datapath.SelectTag, Name: string(rune(0x100 + i))}
		s.Rules[0].To = append(s.Rules[0].To, own)
		s.Members = append(s.Members, datapath.PolicyMember{Tags: []string{"all", own.Name}})
	}
	s.Members[0].Port = "port"
	if got := len(classify(&datapath.Policy{PolicySpec: s}).pairs(all, all, true)); got != 2*members-1 {
		t.Errorf("got %d pairs, want %d", got, 2*members-1)
	}
}
