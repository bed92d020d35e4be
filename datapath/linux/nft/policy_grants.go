package nft

import (
	"crypto/sha256"
	"fmt"
	"hash/fnv"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"

	"github.com/heddle-net/heddle/datapath"
)

// A policy is compiled into grants: set elements that each allow one class of callers to reach one
// class of callees on one block of ports. A class of members is a combination of the tags that the
// rules name, and a class of addresses is the longest prefix in the rules that contains them. The
// cost of a packet therefore depends on the kinds of rules, not on their number.

// scope is what a grant matches besides its two classes. The first four values are port blocks of
// 1, 16, 256 and 4,096 ports, so that hash sets can hold ranges.
type scope uint8

const (
	scopeProtocol scope = iota + 4 // all ports of a protocol
	scopePing
	scopeAll
	scopeRelated // packets without ports, between classes that have any other grant
)

func (s scope) hasPorts() bool   { return s < scopeProtocol }
func (s scope) portMask() uint16 { return 0xffff << (4 * s) }
func (s scope) blockSize() int   { return 1 << (4 * s) }

// grantKind identifies one set of grants.
type grantKind struct {
	from, to datapath.SelectorKind
	scope    scope
}

var selectorNames = [...]string{"tag", "any", "cidr", "host", "outside", "name", "hostcidr", "outsidecidr"}

func (k grantKind) set() string {
	scopes := [...]string{"port", "ports16", "ports256", "ports4096", "protocol", "ping", "all", "related"}
	return selectorNames[k.from] + "-" + selectorNames[k.to] + "-" + scopes[k.scope]
}

func isName(k datapath.SelectorKind) bool { return k == datapath.SelectName }

func isMember(k datapath.SelectorKind) bool {
	return k == datapath.SelectTag || k == datapath.SelectMember
}

func isBridged(k datapath.SelectorKind) bool { return isMember(k) || k == datapath.SelectPrefix }

// hasClass reports whether selectors of a kind contribute to the key of a grant.
func hasClass(k datapath.SelectorKind) bool {
	return k == datapath.SelectTag || k.HasPrefix() || isName(k)
}

// keyTypes returns the fields of the set's key. Without any, the kind needs no set.
func (k grantKind) keyTypes() (fields []nftables.SetDatatype) {
	for _, end := range []datapath.SelectorKind{k.from, k.to} {
		if hasClass(end) {
			fields = append(fields, nftables.TypeMark)
		}
	}
	if k.scope <= scopeProtocol {
		fields = append(fields, nftables.TypeInetProto)
	}
	if k.scope.hasPorts() {
		fields = append(fields, nftables.TypeInetService)
	}
	return fields
}

// portBlock is the part of a grant after its classes.
type portBlock struct {
	scope scope
	proto uint8
	first uint16
}

// portBlocks splits ranges into aligned blocks.
func portBlocks(ranges []datapath.PortRange) (all []portBlock) {
	for _, r := range ranges {
		switch {
		case r.Proto == 0:
			all = append(all, portBlock{scope: scopeAll})
		case r.Proto == datapath.ProtoPing:
			all = append(all, portBlock{scope: scopePing})
		case r.Last == 0:
			all = append(all, portBlock{scope: scopeProtocol, proto: r.Proto})
		default:
			all = append(all, alignedBlocks(r)...)
		}
	}
	return all
}

// alignedBlocks covers a range of ports with the largest blocks that fit.
func alignedBlocks(r datapath.PortRange) (all []portBlock) {
	last := int(r.Last)
	for port := int(r.First); port <= last; {
		s := scopeProtocol - 1
		for port%s.blockSize() != 0 || port+s.blockSize()-1 > last {
			s--
		}
		all = append(all, portBlock{scope: s, proto: r.Proto, first: uint16(port)})
		port += s.blockSize()
	}
	return all
}

// class is a class of members, addresses or names. Its number is derived from its contents, so that
// it does not change with other classes.
type class struct {
	number uint32
	local  bool // this node may send or receive its traffic
	routed bool // this node may route its traffic

	members memberCounts
}

// memberCounts counts the members of a class.
type memberCounts struct{ all, local, routed int }

func (c *memberCounts) add(m *datapath.PolicyMember, n int) {
	c.all += n
	if m.Port != "" {
		c.local += n
	}
	if len(m.Addrs) > 0 {
		c.routed += n
	}
}

// classes holds the classes of a policy.
type classes struct {
	byTags     map[string]*class // the classes of members, by tagsKey
	bySelector map[datapath.Selector][]*class
	prefixes   []netip.Prefix // sorted, each before those that it contains
	names      []uint32       // sorted
}

func classify(p *datapath.Policy) *classes {
	c := &classes{bySelector: map[datapath.Selector][]*class{}}
	var narrowed []datapath.Selector
	for _, r := range p.Rules {
		for _, s := range slices.Concat(r.From, r.To) {
			if _, known := c.bySelector[s]; known {
				continue
			}

			c.bySelector[s] = nil
			switch {
			case s.Kind == datapath.SelectPrefix && s.Except.IsEmpty():
				c.prefixes = append(c.prefixes, s.Prefix)
			case s.Kind.HasPrefix():
				c.prefixes = append(append(c.prefixes, s.Prefix), s.Except.All()...)
				narrowed = append(narrowed, s)
			case isName(s.Kind):
				c.names = append(c.names, datapath.NameID(s.Name))
				c.bySelector[s] = []*class{{number: datapath.NameID(s.Name), local: true, routed: true}}
			case s.Kind != datapath.SelectTag:
				c.bySelector[s] = []*class{{local: true, routed: true}}
			}
		}
	}

	c.names = slices.Compact(slices.Sorted(slices.Values(c.names)))
	c.classifyPrefixes()
	for _, s := range narrowed {
		c.bySelector[s] = c.remainingClasses(s)
	}
	c.classifyMembers(p)
	return c
}

// classifyPrefixes numbers the prefixes by their position, from 1.
func (c *classes) classifyPrefixes() {
	slices.SortFunc(c.prefixes, func(a, b netip.Prefix) int {
		if order := a.Addr().Compare(b.Addr()); order != 0 {
			return order
		}
		return a.Bits() - b.Bits()
	})
	c.prefixes = slices.Compact(c.prefixes)

	var outer []netip.Prefix
	for i, p := range c.prefixes {
		for len(outer) > 0 && !outer[len(outer)-1].Contains(p.Addr()) {
			outer = outer[:len(outer)-1]
		}
		outer = append(outer, p)
		for _, o := range outer {
			s := datapath.Selector{Kind: datapath.SelectPrefix, Prefix: o}
			c.bySelector[s] = append(c.bySelector[s], &class{number: uint32(i + 1), local: true, routed: true})
		}
	}
}

// remainingClasses returns the classes within a selector's prefix that are not within one of its
// exceptions. Each exception is a class itself, so no class lies partly within one.
func (c *classes) remainingClasses(s datapath.Selector) []*class {
	except := s.Except.All()
	within := c.bySelector[datapath.Selector{Kind: datapath.SelectPrefix, Prefix: s.Prefix}]
	return slices.DeleteFunc(slices.Clone(within), func(k *class) bool {
		p := c.prefixes[k.number-1]
		return slices.ContainsFunc(except, func(e netip.Prefix) bool { return e.Bits() <= p.Bits() && e.Contains(p.Addr()) })
	})
}

// tagsKey returns those of a member's tags that the rules name.
func (c *classes) tagsKey(m *datapath.PolicyMember) string {
	var key []byte
	for _, tag := range m.Tags {
		if _, used := c.bySelector[datapath.Selector{Name: tag}]; used {
			key = append(append(key, tag...), 0)
		}
	}
	return string(key)
}

// classOf returns the class of a member, or nil if no member had its tags.
func (c *classes) classOf(m *datapath.PolicyMember) *class { return c.byTags[c.tagsKey(m)] }

// replaceMembers replaces some members with others, and reports whether the grants stay the same. If
// not, c must not be used again.
func (c *classes) replaceMembers(before, after []datapath.PolicyMember) bool {
	for i := range after {
		k := c.classOf(&after[i])
		if k == nil {
			return false
		}
		k.members.add(&after[i], 1)
	}
	for i := range before {
		c.classOf(&before[i]).members.add(&before[i], -1)
	}

	for _, m := range slices.Concat(before, after) {
		k := c.classOf(&m)
		if k.members.all == 0 || k.local != (k.members.local > 0) || k.routed != (k.members.routed > 0) {
			return false
		}
	}
	return true
}

func (c *classes) classifyMembers(p *datapath.Policy) {
	c.byTags = map[string]*class{}
	for m := range p.AllMembers() {
		key := c.tagsKey(m)
		if c.byTags[key] == nil {
			c.byTags[key] = &class{}
		}
		c.byTags[key].members.add(m, 1)
	}

	taken := map[uint32]bool{}
	for _, tags := range slices.Sorted(maps.Keys(c.byTags)) {
		k, h := c.byTags[tags], fnv.New32a()
		k.local, k.routed = k.members.local > 0, k.members.routed > 0
		h.Write([]byte(tags))
		k.number = h.Sum32()
		for taken[k.number] {
			k.number++
		}
		taken[k.number] = true

		for tag := range strings.SplitSeq(tags, "\x00") {
			if s := (datapath.Selector{Name: tag}); tag != "" {
				c.bySelector[s] = append(c.bySelector[s], k)
			}
		}
	}
}

// intervals returns the elements of the interval map from the addresses of one family to their
// classes, in ascending order.
func (c *classes) intervals(set string, is4 bool) (all []namedElement) {
	var open []int      // the prefixes that contain next, outermost first
	var next netip.Addr // the first address that no element covers; invalid after the last
	// cover assigns the addresses before end to the innermost open prefix.
	cover := func(end netip.Addr) {
		if len(open) > 0 && next.IsValid() && next != end {
			all = append(all, namedElement{set: set, key: string(next.AsSlice()), data: classKey(uint32(open[len(open)-1] + 1))})
			if end.IsValid() {
				all = append(all, namedElement{set: set, key: string(end.AsSlice()), end: true})
			}
		}
		next = end
	}

	closeUpTo := func(a netip.Addr) {
		for len(open) > 0 && !c.prefixes[open[len(open)-1]].Contains(a) {
			cover(lastAddr(c.prefixes[open[len(open)-1]]).Next())
			open = open[:len(open)-1]
		}
	}

	for i, p := range c.prefixes {
		if p.Addr().Is4() == is4 {
			closeUpTo(p.Addr())
			cover(p.Addr())
			open = append(open, i)
		}
	}
	closeUpTo(netip.Addr{})
	return all
}

func lastAddr(p netip.Prefix) netip.Addr {
	b := p.Addr().AsSlice()
	for i := p.Bits(); i < 8*len(b); i++ {
		b[i/8] |= 0x80 >> (i % 8)
	}
	a, _ := netip.AddrFromSlice(b)
	return a
}

func classKey(number uint32) string { return string(nativeEndian(number)) }

// prefixSet returns the name of the interval map for a family.
func (c *classes) prefixSet(f inetFamily) string {
	return fmt.Sprintf("cidrs%s-%.4x", f.suffix, sha256.Sum256(fmt.Append(nil, c.prefixes)))
}

// maxGrants bounds the memory of a policy. Policies are limited to a quarter of it, but each
// combination of tags multiplies the grants of the rules that it matches.
const maxGrants = 2_000_000

// countGrants returns an upper bound on the grants of each table, except for scopeRelated.
func (c *classes) countGrants(rules []datapath.PolicyRule) (n int64) {
	count := func(list []datapath.Selector) (all, remote int64) {
		for _, s := range list {
			for _, k := range c.bySelector[s] {
				all++
				if !k.local {
					remote++
				}
			}
		}
		return all, remote
	}

	for _, r := range rules {
		from, remoteFrom := count(r.From)
		to, remoteTo := count(r.To)
		n += (from*to - remoteFrom*remoteTo) * int64(len(portBlocks(r.Ports)))
	}
	return n
}

// addGrants adds the grants that this node needs to its bridge or inet table. It returns their
// kinds, which depend only on the rules.
func (c *classes) addGrants(t *table, rules []datapath.PolicyRule) []grantKind {
	sets := map[grantKind]grantSet{}
	for _, r := range rules {
		blocks := portBlocks(r.Ports)
		if t.isBridge() {
			blocks = append(blocks, portBlock{scope: scopeRelated})
		}
		for _, from := range r.From {
			for _, to := range r.To {
				applies := isBridged(from.Kind) || isBridged(to.Kind)
				if t.isBridge() {
					applies = isBridged(from.Kind) && isBridged(to.Kind)
				}
				if !applies {
					continue
				}

				pairs := c.pairs(from, to, t.isBridge())
				for _, b := range blocks {
					kind := grantKind{from: from.Kind, to: to.Kind, scope: b.scope}
					s, exists := sets[kind]
					if !exists {
						s = newGrantSet(t, kind)
						sets[kind] = s
					}
					s.add(t, pairs, b)
				}
			}
		}
	}

	return slices.SortedFunc(maps.Keys(sets), func(a, b grantKind) int {
		return int(a.scope)<<8 + int(a.from)<<4 + int(a.to) - int(b.scope)<<8 - int(b.from)<<4 - int(b.to)
	})
}

// pairs returns the encoded pairs of classes that two selectors match, and whose traffic this node
// may bridge or route.
func (c *classes) pairs(from, to datapath.Selector, bridged bool) (all []string) {
	key := func(s datapath.Selector, k *class) string {
		if hasClass(s.Kind) {
			return classKey(k.number)
		}
		return ""
	}

	// Most classes of a large network are remote, and pairs of those need no grant.
	local := slices.DeleteFunc(slices.Clone(c.bySelector[to]), func(k *class) bool { return !k.local })
	for _, a := range c.bySelector[from] {
		callees := local
		if a.local {
			callees = c.bySelector[to]
		}
		for _, b := range callees {
			if bridged || a.routed && b.routed {
				all = append(all, key(from, a)+key(to, b))
			}
		}
	}
	return all
}

// grantSet is a set of grants. Its name is empty if its kind needs no set.
type grantSet struct {
	name string
	typ  namedSet
}

func newGrantSet(t *table, kind grantKind) (s grantSet) {
	switch fields := kind.keyTypes(); len(fields) {
	case 0:
		return s
	case 1:
		s.typ.key = fields[0]
	default:
		s.typ.key = nftables.MustConcatSetType(fields...)
	}
	s.name = kind.set()
	t.named[s.name] = s.typ
	return s
}

func (s grantSet) add(t *table, pairs []string, b portBlock) {
	if s.name == "" {
		return
	}
	for _, pair := range pairs {
		key := append([]byte(pair), b.proto, 0, 0, 0, byte(b.first>>8), byte(b.first), 0, 0)
		t.put(s.name, s.typ, key[:s.typ.key.Bytes], nil)
	}
}
