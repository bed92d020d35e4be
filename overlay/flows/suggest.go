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

// Formats of a suggestion's notes. Each takes the list of subjects that it applies to.
const (
	noteUnusedName   = "these names will not resolve, because no connection followed the lookup; add a dns: rule for those that are needed: %s"
	noteWasDenied    = "the draft allows traffic that the current policy denied; check that it is legitimate: %s"
	noteAllProtocols = "all protocols are allowed where a rule cannot name the one that was seen: %s"
	noteDroppedTest  = "the draft omits tests that its new rules would fail; if a test is right, remove the rule and restore the test: %s"
	noteUntagged     = `workloads without tags force rules with "*", which matches every workload; attach them with --tag and run the command again: %s`
	noteOutside      = `"outside" replaces a long list of addresses for: %s`
	notePortRange    = "a range replaces a long list of ports, which may have been a port scan: %s"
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

	d := draft{tagCounts: countTags(all), needs: map[need]bool{}, notes: map[string]map[string]bool{}}
	for _, f := range all {
		d.add(p, f)
	}
	d.widenAddresses()
	p.Allow = slices.Concat(p.Allow, d.rules())

	for _, f := range all {
		if f.Proto == ProtoLookup && !f.IsAllowedBy(p) {
			d.note(noteUnusedName, f.To.Name)
		}
	}
	p.Tests = d.remainingTests(n, p)
	return Suggestion{Policy: p, Notes: d.formatNotes()}, p.Validate()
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

// draft collects what a suggested policy must allow in addition to the current one.
type draft struct {
	tagCounts map[string]int             // the number of workloads with each tag
	needs     map[need]bool              // true if the destination is an unnamed outside address
	notes     map[string]map[string]bool // the subjects of each note, by format
}

// note adds a subject to the note with the given format.
func (d *draft) note(format, subject string) {
	if d.notes[format] == nil {
		d.notes[format] = map[string]bool{}
	}
	d.notes[format][subject] = true
}

// formatNotes returns the notes in a fixed order.
func (d *draft) formatNotes() (notes []string) {
	for _, format := range slices.Sorted(maps.Keys(d.notes)) {
		subjects := slices.Sorted(maps.Keys(d.notes[format]))
		notes = append(notes, fmt.Sprintf(format, overlay.Several(subjects)))
	}
	return notes
}

// countTags returns the number of workloads with each tag.
func countTags(all []Flow) map[string]int {
	type tagged struct{ tag, workload, node string }
	seen := map[tagged]bool{}
	counts := map[string]int{}
	for _, f := range all {
		for _, peer := range []Peer{f.From, f.To} {
			for _, tag := range peer.Tags {
				key := tagged{tag: tag, workload: peer.Name, node: peer.Node}
				if !seen[key] {
					seen[key] = true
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
	if f.Proto == ProtoLookup || (hasPorts && f.Port == 0) { // nothing can listen on port 0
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

	subject := fmt.Sprintf("%s to %s on %s", f.From, f.To, f.Service())
	if f.Verdict == Denied {
		d.note(noteWasDenied, subject)
	}

	n := need{route: d.routeOf(f)}
	switch {
	case hasPorts:
		n.port = overlay.PolicyPort{Proto: f.Proto, First: f.Port, Last: f.Port}
	case f.Proto == overlay.ProtoICMP:
		n.port.Proto = f.Proto
	default:
		d.note(noteAllProtocols, subject)
	}
	d.needs[n] = f.To.Kind == policy.Outside && n.to.Kind == overlay.SelectCIDR
}

// routeOf returns the selectors for a flow's ends. An outside destination is selected by its DNS name if
// it has one, and otherwise by its address.
func (d *draft) routeOf(f Flow) route {
	r := route{from: d.selector(f.From), to: d.selector(f.To)}
	if f.To.Kind != policy.Outside {
		return r
	}

	r.to = addressSelector(f.To.Addr)
	for _, name := range f.To.Names {
		// A workload can query a literal asterisk, which must not become a wildcard.
		if s, err := overlay.ParseSelector("dns:" + name); err == nil && !strings.Contains(name, "*") {
			r.to = s
			r.private = policy.IsPrivate(f.To.Addr)
		}
	}
	return r
}

// remainingTests returns the tests of p without the deny entries that its new rules break, because
// a policy whose tests fail cannot be applied.
func (d *draft) remainingTests(n overlay.Network, p *overlay.NetworkPolicy) (tests []overlay.PolicyTest) {
	isBroken := func(from, target string) bool {
		trial := &overlay.NetworkPolicy{
			Allow: p.Allow[len(n.Policy.Allow):], // only the new rules
			Tests: []overlay.PolicyTest{{From: from, Deny: []string{target}}},
		}
		return policy.RunTests(trial, n, nil) != nil
	}

	for _, test := range p.Tests {
		test.Deny = slices.DeleteFunc(slices.Clone(test.Deny), func(target string) bool {
			broken := isBroken(test.From, target)
			if broken {
				d.note(noteDroppedTest, test.From+" to "+target)
			}
			return broken
		})
		if len(test.Allow)+len(test.Deny) > 0 {
			tests = append(tests, test)
		}
	}
	return tests
}

// selector returns the narrowest selector that still matches p after its address changes.
func (d *draft) selector(p Peer) overlay.Selector {
	switch {
	case p.Kind == policy.Workload && len(p.Tags) > 0:
		return overlay.Selector{Kind: overlay.SelectTag, Name: d.rarestTag(p.Tags)}
	case p.Kind == policy.Workload:
		d.note(noteUntagged, cmp.Or(p.Name, p.Addr.String()))
		return overlay.Selector{Kind: overlay.SelectAny}
	case p.Kind == policy.Host:
		return overlay.Selector{Kind: overlay.SelectHost}
	case p.Kind == policy.Outside:
		return overlay.Selector{Kind: overlay.SelectOutside}
	}
	return addressSelector(p.Addr)
}

// rarestTag returns the tag that the fewest workloads have.
func (d *draft) rarestTag(tags []string) string {
	return slices.MinFunc(tags, func(a, b string) int {
		return cmp.Or(cmp.Compare(d.tagCounts[a], d.tagCounts[b]), cmp.Compare(a, b))
	})
}

func addressSelector(a netip.Addr) overlay.Selector {
	return overlay.Selector{Kind: overlay.SelectCIDR, Prefix: netip.PrefixFrom(a, a.BitLen())}
}

// widenAddresses replaces long lists of outside addresses with the outside selector.
func (d *draft) widenAddresses() {
	groups := map[need][]need{}
	for n, unnamed := range d.needs {
		if unnamed {
			wide := n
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
		d.note(noteOutside, wide.from.String())
	}
}

// rules returns one rule for each source and list of ports, in a fixed order.
func (d *draft) rules() (rules []overlay.PolicyRule) {
	portsOf := map[route][]overlay.PolicyPort{}
	for n := range d.needs {
		portsOf[n.route] = append(portsOf[n.route], n.port)
	}

	sortKey := func(r route) string { return fmt.Sprint(r.from, " ", r.to, " ", r.private) }
	routes := slices.SortedFunc(maps.Keys(portsOf), func(a, b route) int {
		return cmp.Compare(sortKey(a), sortKey(b))
	})

	// Routes that differ only in their destination share a rule, until its list is full.
	index := map[string]int{}
	for _, r := range routes {
		ports := d.compact(r, portsOf[r])
		key := fmt.Sprint(r.from, ports, r.private)
		i, ok := index[key]
		if !ok || len(rules[i].To) == overlay.MaxPolicyList {
			i = len(rules)
			index[key] = i
			rules = append(rules, overlay.PolicyRule{From: []overlay.Selector{r.from}, Ports: ports, Private: r.private})
		}
		rules[i].To = append(rules[i].To, r.to)
	}
	return rules
}

// compact sorts a route's ports, and replaces a long list with a range.
func (d *draft) compact(r route, ports []overlay.PolicyPort) (out []overlay.PolicyPort) {
	if slices.Contains(ports, overlay.PolicyPort{}) {
		return nil // all protocols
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
			d.note(notePortRange, fmt.Sprintf("%s to %s on %s", r.from, r.to, list[0]))
		}
		out = append(out, list...)
	}
	return out
}
