package ruleset

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

var testFlow = Flow{
	Local: netip.MustParseAddr("192.0.2.1"), Peer: netip.MustParseAddr("192.0.2.2"),
	Port: 4789, Link: "eth0", Index: 7,
}

// expect fails the test unless err contains want, or is nil if want is empty.
func expect(t *testing.T, name string, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("%s: got %v, want %q", name, err, want)
	}
}

func newChain(name string, rules [][]expression) *chain {
	c := &chain{table: &table{family: unix.NFPROTO_IPV4, name: "t"}, name: name}
	for _, expressions := range rules {
		c.rules = append(c.rules, &rule{chain: c, expressions: expressions})
	}
	return c
}

func TestControlFlow(t *testing.T) {
	type rule = []expression
	always := func(a action) rule { return rule{a} }
	sometimes := func(a action) rule { return rule{opaque{}, a} }
	never := func(a action) rule {
		return rule{meta{key: unix.NFT_META_L4PROTO}, compare{data: []byte{unix.IPPROTO_TCP}}, a}
	}
	call := func(kind actionKind, rules ...rule) action {
		return action{kind: kind, target: newChain("called", rules)}
	}
	accepts, returns := action{kind: accept}, action{kind: returnFromChain}
	const policy = "`ip t base` may drop 4789/udp by its policy"
	for name, c := range map[string]struct {
		rules []rule
		want  string
	}{
		"no rules":                   {nil, policy},
		"accept":                     {[]rule{always(accepts), always(drops)}, ""},
		"uncertain accept":           {[]rule{sometimes(accepts)}, policy},
		"uncertain, then certain":    {[]rule{sometimes(accepts), always(accepts)}, ""},
		"uncertain drop":             {[]rule{sometimes(drops), always(accepts)}, "`ip t base` may drop"},
		"unrelated drop":             {[]rule{never(drops), always(accepts)}, ""},
		"log before the conditions":  {[]rule{append(rule{logs}, never(drops)...), always(accepts)}, "may log"},
		"return from the base chain": {[]rule{sometimes(returns), always(accepts)}, policy},
		"continue":                   {[]rule{always(action{kind: nextRule}), always(limits)}, "may limit"},
		"jump to accept":             {[]rule{always(call(jump, always(accepts)))}, ""},
		"uncertain jump to accept":   {[]rule{sometimes(call(jump, always(accepts)))}, policy},
		"uncertain jump to drop":     {[]rule{sometimes(call(jump, always(drops))), always(accepts)}, "`ip t called` may drop"},
		"jump returns":               {[]rule{always(call(jump, always(returns), always(drops))), always(accepts)}, ""},
		"jump may return":            {[]rule{always(call(jump, sometimes(returns), always(accepts)))}, policy},
		"goto does not return":       {[]rule{always(call(goTo)), always(accepts)}, policy},
		"uncertain goto":             {[]rule{sometimes(call(goTo)), always(accepts)}, policy},
		"goto inside a jump":         {[]rule{always(call(jump, always(call(goTo)), always(drops))), always(accepts)}, ""},
	} {
		rules := Ruleset{[]base{{chain: newChain("base", c.rules), hook: input, dropsByPolicy: true}}}
		expect(t, name, rules.Check(testFlow), c.want)
	}
}

// Each comparison of a partly known byte agrees with the results for all of its possible values.
func TestComparisonsOfPartlyKnownValues(t *testing.T) {
	for op, holds := range map[uint32]func(a, b byte) bool{
		unix.NFT_CMP_EQ:  func(a, b byte) bool { return a == b },
		unix.NFT_CMP_NEQ: func(a, b byte) bool { return a != b },
		unix.NFT_CMP_LT:  func(a, b byte) bool { return a < b },
		unix.NFT_CMP_LTE: func(a, b byte) bool { return a <= b },
		unix.NFT_CMP_GT:  func(a, b byte) bool { return a > b },
		unix.NFT_CMP_GTE: func(a, b byte) bool { return a >= b },
	} {
		for i := range 1 << 12 {
			unknownBits, with := byte(i&15), byte(i>>4&15)
			data := byte(i>>8) &^ unknownBits
			least, most := yes, no
			for bits := range byte(16) {
				result := tristateOf(holds(data|bits&unknownBits, with))
				least, most = min(least, result), max(most, result)
			}
			want := least
			if least != most {
				want = maybe
			}
			var r registers
			r.load(0, value{[]byte{data}, []byte{^unknownBits}})
			if got := (compare{0, op, []byte{with}}).eval(&packet{}, &r); got != want {
				t.Fatalf("operator %d, %04b with unknown bits %04b against %04b: got %d, want %d",
					op, data, unknownBits, with, got, want)
			}
		}
	}
}
