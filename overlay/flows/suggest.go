package flows

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/policy"
)

// Beyond these numbers, a suggestion uses one broad entry instead of a list that would be
// incomplete anyway.
const (
	maxListedAddrs = 16 // unnamed outside addresses of one source and port
	maxListedPorts = 32 // of one source, destination and protocol
)

// Suggestion is a drafted policy.
type Suggestion struct {
	Policy *overlay.NetworkPolicy
	Notes  []string // where the draft allows more or less than was observed
}

// Suggest returns the network's policy, if it has one, in enforce mode and with additional rules
// for the flows that it does not allow. It fails if the result exceeds the limits of a policy.
func Suggest(n overlay.Network, all []Flow) (Suggestion, error) {
	p := &overlay.NetworkPolicy{}
	if n.Policy != nil {
		*p = *n.Policy
	}
	p.Mode = overlay.PolicyEnforce
	d := draft{carriers: countCarriers(all), needs: map[need]bool{}, notes: map[string]map[string]bool{}}
	for _, f := range all {
		d.add(p, f)
	}
	d.widenAddresses()
	p.Allow = slices.Concat(p.Allow, d.rules())
	for _, f := range all {
		if f.Proto == ProtoLookup && !f.IsAllowedBy(p) {
			d.note("these names will not resolve, because no connection followed the lookup; add a dns: rule for those that are needed: %s", f.To.Name)
		}
	}
	p.Tests = d.remainingTests(n, p)
	s := Suggestion{Policy: p}
	for _, format := range slices.Sorted(maps.Keys(d.notes)) {
		s.Notes = append(s.Notes, fmt.Sprintf(format, overlay.Several(slices.Sorted(maps.Keys(d.notes[format])))))
	}
	return s, p.Validate()
}

// route is a source and a destination in a draft.
type route struct {
	from, to overlay.Selector
	private  bool
}

// need is a port that a draft must allow. A zero port means all protocols.
type need struct {
	route
	port overlay.PolicyPort
}

type draft struct {
	carriers map[string]int // the number of workloads with each tag
	needs    map[need]bool  // true if the destination is an unnamed outside address
	notes    map[string]map[string]bool
}

// note adds a subject to the note with the given format.
func (d *draft) note(format, subject string) {
	if d.notes[format] == nil {
		d.notes[format] = map[string]bool{}
	}
	d.notes[format][subject] = true
}

func countCarriers(all []Flow) map[string]int {
	type carrier struct{ tag, name, node string }
	seen, counts := map[carrier]bool{}, map[string]int{}
	for _, f := range all {
		for _, p := range []Peer{f.From, f.To} {
			for _, tag := range p.Tags {
				if c := (carrier{tag, p.Name, p.Node}); !seen[c] {
					seen[c] = true
					counts[tag]++
				}
			}
		}
	}
	return counts
}

// add records what the flow needs beyond the rules of p.
func (d *draft) add(p *overlay.NetworkPolicy, f Flow) {
	hasPorts := slices.Contains(overlay.Protocols, f.Proto)
	if f.Proto == ProtoLookup || hasPorts && f.Port == 0 { // nothing can listen on port 0
		return
	}
	// Each name needs a rule, because any of them may be the one that the workload connects to.
	if names := f.To.Names; len(names) > 1 {
		for i := range names {
			f.To.Names = names[i : i+1]
			d.add(p, f)
		}
		return
	}
	if f.IsAllowedBy(p) {
		return
	}
	subject := fmt.Sprintf("%s to %s", f.From, f.To)
	if f.Verdict == Denied {
		d.note("the draft allows traffic that the current policy denied; check that it is legitimate: %s", subject+" on "+f.Service())
	}
	n := need{route: route{from: d.selector(f.From), to: d.selector(f.To)}}
	switch {
	case hasPorts:
		n.port = overlay.PolicyPort{Proto: f.Proto, First: f.Port, Last: f.Port}
	case f.Proto == overlay.ProtoICMP:
		n.port.Proto = f.Proto
	default:
		d.note("all protocols are allowed where a rule cannot name the one that was seen: %s", subject+" on "+f.Service())
	}
	if f.To.Kind == policy.Outside {
		n.to = addressSelector(f.To.Addr)
		for _, name := range f.To.Names {
			// A workload can query a literal asterisk, which must not become a wildcard.
			if s, err := overlay.ParseSelector("dns:" + name); err == nil && !strings.Contains(name, "*") {
				n.to, n.private = s, policy.IsPrivate(f.To.Addr)
			}
		}
	}
	d.needs[n] = f.To.Kind == policy.Outside && n.to.Kind == overlay.SelectCIDR
}

// remainingTests returns the tests of p without the deny entries that its new rules break, because
// a policy whose tests fail cannot be applied.
func (d *draft) remainingTests(n overlay.Network, p *overlay.NetworkPolicy) (all []overlay.PolicyTest) {
	for _, t := range p.Tests {
		t.Deny = slices.DeleteFunc(slices.Clone(t.Deny), func(target string) bool {
			added := &overlay.NetworkPolicy{
				Allow: p.Allow[len(n.Policy.Allow):], Tests: []overlay.PolicyTest{{From: t.From, Deny: []string{target}}},
			}
			broken := policy.RunTests(added, n, nil) != nil
			if broken {
				d.note("the draft omits tests that its new rules would fail; if a test is right, remove the rule and restore the test: %s", t.From+" to "+target)
			}
			return broken
		})
		if len(t.Allow)+len(t.Deny) > 0 {
			all = append(all, t)
		}
	}
	return all
}

// selector returns the narrowest selector that still matches p after its address changes.
func (d *draft) selector(p Peer) overlay.Selector {
	switch {
	case p.Kind == policy.Workload && len(p.Tags) > 0:
		return overlay.Selector{Kind: overlay.SelectTag, Name: slices.MinFunc(p.Tags, func(a, b string) int {
			return cmp.Or(cmp.Compare(d.carriers[a], d.carriers[b]), cmp.Compare(a, b))
		})}
	case p.Kind == policy.Workload:
		d.note(`workloads without tags force rules with "*", which matches every workload; attach them with --tag and run the command again: %s`, cmp.Or(p.Name, p.Addr.String()))
		return overlay.Selector{Kind: overlay.SelectAny}
	case p.Kind == policy.Host:
		return overlay.Selector{Kind: overlay.SelectHost}
	case p.Kind == policy.Outside:
		return overlay.Selector{Kind: overlay.SelectOutside}
	}
	return addressSelector(p.Addr)
}

func addressSelector(a netip.Addr) overlay.Selector {
	return overlay.Selector{Kind: overlay.SelectCIDR, Prefix: netip.PrefixFrom(a, a.BitLen())}
}

// widenAddresses replaces long lists of outside addresses with the outside selector.
func (d *draft) widenAddresses() {
	groups := map[need][]need{}
	for n, unnamed := range d.needs {
		if wide := n; unnamed {
			wide.to = overlay.Selector{Kind: overlay.SelectOutside}
			groups[wide] = append(groups[wide], n)
		}
	}
	for wide, group := range groups {
		if len(group) <= maxListedAddrs {
			continue
		}
		for _, n := range group {
			delete(d.needs, n)
		}
		d.needs[wide] = false
		d.note(`"outside" replaces a long list of addresses for: %s`, wide.from.String())
	}
}

// rules returns one rule for each source and list of ports, in a fixed order.
func (d *draft) rules() (all []overlay.PolicyRule) {
	ports := map[route][]overlay.PolicyPort{}
	for n := range d.needs {
		ports[n.route] = append(ports[n.route], n.port)
	}
	text := func(r route) string { return fmt.Sprint(r.from, " ", r.to, " ", r.private) }
	index := map[string]int{}
	for _, r := range slices.SortedFunc(maps.Keys(ports), func(a, b route) int { return cmp.Compare(text(a), text(b)) }) {
		rule := overlay.PolicyRule{From: []overlay.Selector{r.from}, Ports: d.compact(r, ports[r]), Private: r.private}
		key := fmt.Sprint(r.from, rule.Ports, r.private)
		i, known := index[key]
		if !known || len(all[i].To) == overlay.MaxPolicyList {
			i, index[key] = len(all), len(all)
			all = append(all, rule)
		}
		all[i].To = append(all[i].To, r.to)
	}
	return all
}

// compact sorts a route's ports, and replaces a long list with a range.
func (d *draft) compact(r route, ports []overlay.PolicyPort) (out []overlay.PolicyPort) {
	if slices.Contains(ports, overlay.PolicyPort{}) {
		return nil
	}
	byProto := map[string][]overlay.PolicyPort{}
	for _, p := range ports {
		byProto[p.Proto] = append(byProto[p.Proto], p)
	}
	for _, proto := range slices.Sorted(maps.Keys(byProto)) {
		list := byProto[proto]
		slices.SortFunc(list, func(a, b overlay.PolicyPort) int { return cmp.Compare(a.First, b.First) })
		if len(list) > maxListedPorts {
			list = []overlay.PolicyPort{{Proto: proto, First: list[0].First, Last: list[len(list)-1].Last}}
			d.note("a range replaces a long list of ports, which may have been a port scan: %s", fmt.Sprintf("%s to %s on %s", r.from, r.to, list[0]))
		}
		out = append(out, list...)
	}
	return out
}
