package kernel

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/policy"
)

var (
	policySeed   = flag.Uint64("policy-seed", 1, "seed of TestPolicyMatchesReference")
	policyRounds = flag.Int("policy-rounds", 4, "policies that TestPolicyMatchesReference generates for each topology")
)

// peer is one end of a connection, as the documentation of policies describes it.
type peer struct {
	kind string
	tags []string
	addr netip.Addr

	ignored []string // tags that only exclusions see
}

// referenceAllows evaluates the text of rules. It shares no code with the product.
func referenceAllows(rules []string, from, to peer, proto string, port uint16) bool {
	matches := func(term string, p peer) bool {
		if prefix, err := netip.ParsePrefix(term); err == nil {
			return prefix.Contains(p.addr)
		}
		if tag, isTag := strings.CutPrefix(term, "tag:"); isTag {
			return slices.Contains(p.tags, tag)
		}
		return term == p.kind || term == "*" && p.kind == "workload"
	}
	selects := func(list string, p peer) bool {
		fails := func(term string) bool {
			if excluded, ok := strings.CutPrefix(term, "!"); ok {
				return matches(excluded, p) || matches(excluded, peer{tags: p.ignored})
			}
			return !matches(term, p)
		}
		return slices.ContainsFunc(strings.Split(list, ","), func(selector string) bool {
			return !slices.ContainsFunc(strings.Split(selector, "+"), fails)
		})
	}
	covers := func(s string) bool {
		span, name, hasPorts := strings.Cut(s, "/")
		low, high, _ := strings.Cut(span, "-")
		first, _ := strconv.Atoi(low)
		last, _ := strconv.Atoi(high)
		return s == proto || hasPorts && name == proto && first <= int(port) && int(port) <= max(first, last)
	}
	return slices.ContainsFunc(rules, func(rule string) bool {
		f := strings.Fields(rule)
		return selects(f[0], from) && selects(f[1], to) && (len(f) == 2 || slices.ContainsFunc(strings.Split(f[2], ","), covers))
	})
}

func pick[T any](r *rand.Rand, from []T) T { return from[r.IntN(len(from))] }

// randomRules returns rules whose prefixes and port ranges end next to the lab's addresses and ports.
func randomRules(r *rand.Rand, l *policyLab) (rules []string) {
	list := func(item func() string) string {
		if r.IntN(3) == 0 {
			return item() + "," + item()
		}
		return item()
	}
	member := func() string {
		return pick(r, []string{
			"tag:a", "tag:b", "tag:c", "tag:a", "tag:unused", "*",
			"tag:a+tag:b", "tag:b+!tag:c", "*+!tag:a", "*+!tag:b+!tag:d", "tag:c+tag:d+!tag:a",
		})
	}
	around := func(a netip.Addr, hostBits ...int) string {
		return netip.PrefixFrom(a, a.BitLen()-pick(r, hostBits)).Masked().String()
	}
	selector := func() string {
		a := pick(r, pick(r, append(slices.Clone(l.workloads), l.outside, l.hosts[0])).addrs[:])
		switch r.IntN(8) {
		case 0:
			return around(a, 0, 1, 2, 8, a.BitLen())
		case 1:
			return around(a, 2, 8, a.BitLen()) + "+!" + around(a, 0, 1)
		case 2:
			return pick(r, []string{"outside", "outside", "host", "host", "169.254.7.0/24"})
		case 3:
			return pick(r, []string{"outside", "host"}) + "+!" + around(pick(r, pick(r, []*party{l.outside, l.hosts[0]}).addrs[:]), 0, 0, 1, 8)
		}
		return member()
	}
	near := func() int { return min(int(pick(r, servedPorts))+r.IntN(3)-1, 65535) }
	port := func() string {
		proto, a, b := pick(r, []string{"tcp", "udp"}), near(), near()
		return pick(r, []string{
			fmt.Sprintf("%d/%s", pick(r, servedPorts), proto), fmt.Sprintf("%d/%s", publishedTarget, proto),
			fmt.Sprintf("%d-%d/%s", min(a, b), max(a, b), proto), fmt.Sprintf("%d-%d/%s", min(a, b), max(a, b), proto),
			proto, "icmp",
		})
	}
	for range 3 + r.IntN(10) {
		rule := list(selector) + " " + list(selector)
		if r.IntN(8) > 0 {
			rule += " " + list(port)
		}
		rules = append(rules, rule)
	}
	// A rule without ports lets every packet in the other direction look like a reply.
	return append(rules, "tag:c tag:d", "tag:control * 5432/tcp")
}

// randomAttempt returns an attempt with the result that the reference predicts. It also checks that
// the evaluator behind `heddle policy check` agrees.
func randomAttempt(t *testing.T, r *rand.Rand, l *policyLab, rules []string) attempt {
	family, proto, port := r.IntN(2), pick(r, []string{"tcp", "tcp", "udp", "udp", "icmp"}), pick(r, servedPorts)
	order := r.Perm(len(l.workloads))
	from, to := l.workloads[order[0]], l.workloads[order[1]]
	var via netip.AddrPort
	switch r.IntN(4) {
	case 0:
		if to = pick(r, []*party{l.outside, l.outside, l.hosts[0], l.hosts[1], l.linkLocal}); to == l.linkLocal {
			family = 0
		}
	case 1: // the client's address is preserved if it connects to another machine
		proto, port = pick(r, []string{"tcp", "udp"}), publishedTarget
		node := l.hosts[r.IntN(2)]
		via = netip.AddrPortFrom(node.addrs[family], uint16(firstIngress+order[1]))
		if to.noIngress {
			node = l.hosts[to.node]
			via = netip.AddrPortFrom(node.addrs[family], via.Port())
		}
		if to.noIngress || node.node == to.node && r.IntN(2) == 0 {
			via = netip.AddrPortFrom(via.Addr(), uint16(firstPublished+order[1]))
		}
		from = pick(r, []*party{l.outside, l.outside, l.hosts[1-node.node]})
	}
	a := attempt{from: from, proto: proto, to: netip.AddrPortFrom(to.addrs[family], port)}
	if via.IsValid() {
		a.to = via
	}
	ends := [2]peer{{from.kind, from.tags, from.addrs[family], from.ignored}, {to.kind, to.tags, to.addrs[family], to.ignored}}
	a.want = referenceAllows(rules, ends[0], ends[1], proto, port)
	asParty := func(p peer) policy.Party {
		return policy.Party{Kind: policy.PartyKind(p.kind), Tags: p.tags, IgnoredTags: p.ignored, Addr: p.addr}
	}
	if v := policy.Evaluate(l.network.Policy, policy.Flow{From: asParty(ends[0]), To: asParty(ends[1]), Proto: proto, Port: port}); v.Allowed != a.want {
		t.Errorf("%s: policy.Evaluate returns %+v, but the reference %v", a, v, a.want)
	}
	return a
}

// TestPolicyMatchesReference sends real packets under random policies, tags and placements. Each
// policy replaces the previous one in place.
func TestPolicyMatchesReference(t *testing.T) {
	for subnets := 1; subnets <= 2; subnets++ {
		t.Run(fmt.Sprint("subnets=", subnets), func(t *testing.T) { testPolicyMatchesReference(t, subnets) })
	}
}

func testPolicyMatchesReference(t *testing.T, subnets int) {
	withAndWithoutFastPath(t, func(t *testing.T, fast bool) {
		r := rand.New(rand.NewPCG(*policySeed, map[bool]uint64{true: 1}[fast]))
		l := newPolicyLab(t, fast, 2, subnets)
		for range 3 + r.IntN(2) {
			l.addWorkload(t, r.IntN(2), subnets-1)
		}
		l.apply(t, nil)
		for _, w := range l.workloads[2:] {
			w.serve(t)
		}
		results := map[bool]int{}
		for round := range *policyRounds {
			for _, w := range l.workloads {
				w.tags = slices.DeleteFunc([]string{"a", "b", "c", "d"}, func(string) bool { return r.IntN(5) < 3 })
				w.ignored = nil
				if len(w.tags) > 0 && r.IntN(4) == 0 {
					w.ignored, w.tags = w.tags[:1], w.tags[1:]
				}
			}
			l.workloads[0].tags = append(l.workloads[0].tags, "control")
			// Between subnets, the path to a workload depends on whether it backs an ingress port.
			l.workloads[1].noIngress, l.workloads[2].noIngress = r.IntN(2) == 0, r.IntN(2) == 0
			rules := randomRules(r, l)
			l.apply(t, allow(t, rules...))
			attempts := try(l.workloads[0], l.workloads[1], true, 5432, "tcp")
			for range 200 {
				a := randomAttempt(t, r, l, rules)
				attempts = append(attempts, a)
				results[a.want]++
			}
			checkAttempts(t, attempts...)
			l.nft(t, 0, "list", "ruleset") // support archives include it
			if t.Failed() {
				for _, w := range l.workloads {
					t.Logf("%s on node %d: %v %v", w.name, w.node, w.addrs, w.tags)
				}
				t.Fatalf("seed %d, round %d:\n%s", *policySeed, round, strings.Join(rules, "\n"))
			}
		}
		t.Logf("%d attempts were allowed and %d denied", results[true], results[false])
		audit := allow(t)
		audit.Mode = overlay.PolicyAudit
		l.apply(t, audit)
		attempts := make([]attempt, 100)
		for i := range attempts {
			attempts[i] = randomAttempt(t, r, l, nil)
			attempts[i].want = true
		}
		checkAttempts(t, attempts...)
	})
}
