package datapath

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"time"
)

// The interface between a Policy and the code that logs flows and resolves names.
const (
	// PolicyLogGroup is the NFLOG group, in the network's namespace, that receives the first
	// PolicyLogBytes of a packet. Each verdict is logged at most once per second for a caller,
	// callee, protocol and port, and at most PolicyLogRate times per second on each of the bridged
	// and the routed path.
	PolicyLogGroup = 7
	PolicyLogBytes = 128
	PolicyLogRate  = 200

	// These are the NFLOG prefixes.
	PolicyAllowed = "allow"
	PolicyDenied  = "deny"
	PolicyAudited = "audit" // accepted only because the policy is in audit mode

	// PolicyRoutedTable is the inet table that has the sets PolicyResolved4 and PolicyResolved6, if
	// the namespace forwards. A key consists of the client's MAC padded to 8 bytes, the address, and
	// the NameID of the pattern in host byte order. Elements need a timeout, and are not reconciled.
	PolicyRoutedTable = "heddle-policy-routed"
	PolicyResolved4   = "resolved4"
	PolicyResolved6   = "resolved6"
	PolicyResolvedMax = 1 << 18    // elements in each set
	PrivateSuffix     = " private" // see Selector.Name
)

// The fast path sets VerdictWanted as the mark of a frame for which it has no cached verdict. The
// rules replace it if they accept the frame, and the fast path clears it as the frame leaves the
// bridge. bpf/policy.h has the same values.
const (
	VerdictWanted = 0x68640010 + iota
	VerdictCall
	VerdictReply

	// VerdictLifetime is how long the fast path caches a verdict.
	VerdictLifetime = time.Second
)

// PolicyCounters counts packets since a network got a policy on this node.
type PolicyCounters struct {
	Denied, Audited uint64
	Omitted         uint64 // log messages that exceeded PolicyLogRate
}

// Policy is the firewall of a network's namespace (docs/dev/decisions/0060). It accepts the traffic
// that one of Rules allows, and its replies. Use NewPolicy to create one.
type Policy struct {
	PolicySpec
	// Forwards means that the namespace routes packets, which must then be filtered too.
	Forwards bool
	Kept     []KeptAddr // set by Diff

	rules, settings [sha256.Size]byte // digests of Rules and Audit, and of all but the members
}

// PolicySpec holds the inputs of a Policy.
type PolicySpec struct {
	NS      NS
	Owner   Owner
	Audit   bool // log what no rule allows, but accept it
	Rules   []PolicyRule
	Members []PolicyMember
	// Remote holds more members. Where two members have the same MAC or address, the first has it.
	Remote Groups[PolicyMember]

	Uplink  string
	Gateway MAC
	// Routers are the source MACs of frames that another node has routed, and so filtered.
	Routers []MAC
	// Transit holds the addresses behind which other nodes hide the clients of ingress ports.
	Transit []netip.Prefix
	// Hosts are the addresses that SelectHost matches.
	Hosts []netip.Addr
	// Inside holds the addresses, other than Hosts, that SelectOutside does not match.
	Inside  []netip.Prefix
	Subnets []netip.Prefix // the network's
	// Asymmetric means that the network has several subnets of one IP version. Between them, a
	// request and its reply may be routed by different nodes.
	Asymmetric bool
}

// PolicyMember is an endpoint of the network. A MAC that is not a member can reach only the gateway.
type PolicyMember struct {
	MAC  MAC
	Tags []string
	Port string // its bridge port; "" if it is on another node
	// Addrs is needed only if this node routes packets from or to the member.
	Addrs []netip.Addr
}

// PolicyRule allows each of From to connect to each of To.
type PolicyRule struct {
	From, To []Selector
	Ports    []PortRange
}

// Selector matches one end of a connection.
type Selector struct {
	Kind SelectorKind
	// Name is a tag, or a DNS name pattern. A pattern ends in PrivateSuffix if its rule allows private
	// addresses.
	Name   string
	Prefix netip.Prefix       // if Kind.HasPrefix; masked
	Except List[netip.Prefix] // the parts of Prefix that do not match; masked
}

// SelectorKind is the type of a Selector.
type SelectorKind uint8

const (
	SelectTag     SelectorKind = iota
	SelectMember               // any member
	SelectPrefix               // the address in the packet, whoever has it
	SelectHost                 // routed traffic only
	SelectOutside              // routed traffic only
	SelectName                 // the outside addresses that the client has resolved; only in To

	SelectHostPrefix    // the addresses in the prefix that SelectHost matches
	SelectOutsidePrefix // the addresses in the prefix that SelectOutside matches
)

// HasPrefix reports whether selectors of the kind match by Prefix and Except.
func (k SelectorKind) HasPrefix() bool {
	return k == SelectPrefix || k == SelectHostPrefix || k == SelectOutsidePrefix
}

// ProtoPing is the Proto of a PortRange that matches ICMP and ICMPv6 echo requests.
const ProtoPing = 1

// PortRange matches an IP protocol, or all of them if Proto is 0. Last is 0 to match any port.
type PortRange struct {
	Proto       uint8
	First, Last uint16
}

// NameID returns the nonzero number that stands for a DNS name pattern in the kernel.
func NameID(pattern string) uint32 {
	sum := sha256.Sum256([]byte(pattern))
	return max(1, binary.BigEndian.Uint32(sum[:]))
}

// NewPolicy returns the policy for s, which must not be modified afterwards.
func NewPolicy(s PolicySpec) Policy {
	// This runs on every attach, and package fmt would take most of its time.
	var b []byte
	number := func(n int) { b = binary.AppendUvarint(b, uint64(n)) }
	text := func(s string) { number(len(s)); b = append(b, s...) }

	for _, r := range s.Rules {
		for _, end := range [][]Selector{r.From, r.To} {
			number(len(end))
			for _, sel := range end {
				number(int(sel.Kind))
				text(sel.Name)
				b = sel.Prefix.AppendTo(b)
				if !sel.Except.IsEmpty() {
					b = append(append(b, '!'), sel.Except.String()...)
				}
				b = append(b, ' ')
			}
		}
		number(len(r.Ports))
		for _, p := range r.Ports {
			b = append(b, p.Proto, byte(p.First>>8), byte(p.First), byte(p.Last>>8), byte(p.Last))
		}
	}

	// Earlier releases hash the same text, so an upgrade recognizes their rules as unchanged.
	p := Policy{PolicySpec: s, rules: sha256.Sum256(fmt.Appendln(b, 1, s.Audit))}

	b = fmt.Appendln(b[:0], p.rules, s.Uplink, s.Gateway, s.Transit, s.Inside, s.Subnets, s.Asymmetric)
	number(len(s.Routers))
	for _, mac := range s.Routers {
		b = append(b, mac[:]...)
	}
	for _, a := range s.Hosts {
		b = append(a.AppendTo(b), ' ')
	}
	p.settings = sha256.Sum256(b)
	return p
}

// members returns Members as a group before those of Remote.
func (s *PolicySpec) members() Groups[PolicyMember] {
	return append(Groups[PolicyMember]{s.Members}, s.Remote...)
}

// AllMembers yields Members and then those of Remote.
func (s *PolicySpec) AllMembers() iter.Seq[*PolicyMember] { return s.members().All() }

// ChangedMembers returns the groups of members that differ from previous, as they were and as they are.
func (p Policy) ChangedMembers(previous Policy) (before, after []PolicyMember) {
	if SameRows(p.Members, previous.Members) && SameRows(p.Remote, previous.Remote) {
		return nil, nil
	}

	old, now := previous.members(), p.members()
	for i := range now.Changed(old) {
		if !slices.EqualFunc(old.Group(i), now.Group(i), PolicyMember.equal) {
			before, after = append(before, old.Group(i)...), append(after, now.Group(i)...)
		}
	}
	return before, after
}

func (m PolicyMember) equal(o PolicyMember) bool {
	return m.MAC == o.MAC && m.Port == o.Port && slices.Equal(m.Tags, o.Tags) && slices.Equal(m.Addrs, o.Addrs)
}

// EqualExceptMembers reports whether two policies differ at most in Members and Remote.
func (p Policy) EqualExceptMembers(o Policy) bool {
	return p.Owner == o.Owner && p.Forwards == o.Forwards && p.settings == o.settings && slices.Equal(p.Kept, o.Kept)
}

// RulesDigest identifies the rules and the mode.
func (p Policy) RulesDigest() string { return fmt.Sprintf("%x", p.rules[:8]) }

// Supersedes reports whether p may deny a connection between members that previous allowed, because the
// rules or the tags of a member differ.
func (p Policy) Supersedes(previous Policy) bool {
	if p.rules != previous.rules {
		return true
	}

	old, now := p.ChangedMembers(previous)
	tags := make(map[MAC][]string, len(old))
	for _, m := range slices.Backward(old) { // the first with a MAC takes precedence
		tags[m.MAC] = m.Tags
	}
	return slices.ContainsFunc(now, func(m PolicyMember) bool {
		before, existed := tags[m.MAC]
		return existed && !slices.Equal(before, m.Tags)
	})
}

func (p Policy) At() LinkKey   { return LinkKey{NS: p.NS} }
func (p Policy) For() Owner    { return p.Owner }
func (Policy) Kind() TableKind { return TableKind{"network policy", "policy", BeforeLinks} }

func (p Policy) equal(other Table) bool {
	o := other.(Policy)
	if !p.EqualExceptMembers(o) {
		return false
	}
	before, after := p.ChangedMembers(o)
	return len(before) == 0 && len(after) == 0
}
