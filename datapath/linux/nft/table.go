package nft

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// tableName starts the name of every table that heddle writes, and ownerMark every rule's comment.
const (
	tableName = "heddle"
	ownerMark = "heddle "
)

// tableID identifies a table in a namespace.
type tableID struct {
	family byte // NFPROTO_*
	name   string
}

func inet(name string) tableID   { return tableID{unix.NFPROTO_INET, name} }
func bridge(name string) tableID { return tableID{unix.NFPROTO_BRIDGE, name} }

var familyNames = map[byte]string{
	unix.NFPROTO_INET: "inet", unix.NFPROTO_IPV4: "ip", unix.NFPROTO_IPV6: "ip6",
	unix.NFPROTO_ARP: "arp", unix.NFPROTO_BRIDGE: "bridge", unix.NFPROTO_NETDEV: "netdev",
}

// String returns the family and name, as nft(8) takes them.
func (id tableID) String() string { return familyNames[id.family] + " " + id.name }

// table is an nftables table, as it should be or as it was read from the kernel. Without chains, it
// stands for a table that does not exist.
//
// Two tables are compared by the elements of their named sets and by the comments of their rules.
// Each comment has a digest of all encoded rules, and a rule that another process replaces loses it.
type table struct {
	tableID
	chains    []chain
	anonymous []anonymousSet
	named     map[string]namedSet
	groups    map[string]*elementGroup // the named sets' elements, by the set and key of the first
	objects   []object

	kept keptElements
	// commentText returns the part of a rule's comment that identifies the table's rules. nil means
	// the digest alone. See earlier_releases.go for the tables that need more.
	commentText func(digest string, rules int) string

	encodedRules  []*netlink.Message // set by encode
	policyClasses *classes           // of a policy's table whose members can be updated one by one

	// These describe an installed table.
	foreign bool // see isForeign
	dormant bool
	exists  bool // also if it has no chains

	copied, hasOriginal bool // some rule is not an original, and some rule is; see isOriginal
}

// keptElements selects the installed elements that an update leaves in place although the table lacks them.
type keptElements struct {
	has func(namedElement) bool // nil if there are none
	// basis, if set, is a digest of the settings that the elements derive from. No element stays if the
	// installed table has another one.
	basis string
}

func newTable(id tableID) *table {
	return &table{tableID: id, named: map[string]namedSet{}, groups: map[string]*elementGroup{}}
}

func (t *table) isMissing() bool { return len(t.chains) == 0 && !t.exists }
func (t *table) isBridge() bool  { return t.family == unix.NFPROTO_BRIDGE }

type chain struct {
	name string
	hook hook // zero for a regular chain
	// rules is empty in a table that was read from the kernel, and comments until it is encoded.
	rules    [][]expr.Any
	comments []string
}

// hook says where a base chain is attached.
type hook struct {
	kind     nftables.ChainType
	number   nftables.ChainHook
	priority nftables.ChainPriority
	device   string // in the netdev family
	drops    bool   // another process has set its policy to drop
}

func baseChain(
	kind nftables.ChainType, name string, at *nftables.ChainHook, priority nftables.ChainPriority, rules ...[]expr.Any,
) chain {
	return chain{name: name, hook: hook{kind: kind, number: *at, priority: priority}, rules: rules}
}

func natChain(name string, at *nftables.ChainHook, priority nftables.ChainPriority, rules ...[]expr.Any) chain {
	return baseChain(nftables.ChainTypeNAT, name, at, priority, rules...)
}

func filterChain(name string, at *nftables.ChainHook, priority nftables.ChainPriority, rules ...[]expr.Any) chain {
	return baseChain(nftables.ChainTypeFilter, name, at, priority, rules...)
}

func (t *table) addChain(name string, rules ...[]expr.Any) {
	t.chains = append(t.chains, chain{name: name, rules: rules})
}

// chain returns the chain with a name, or nil.
func (t *table) chain(name string) *chain {
	if i := slices.IndexFunc(t.chains, func(ch chain) bool { return ch.name == name }); i >= 0 {
		return &t.chains[i]
	}
	return nil
}

// comments returns the comments of all rules.
func (t *table) comments() (all []string) {
	for _, ch := range t.chains {
		all = append(all, ch.comments...)
	}
	return all
}

// object is a named counter or another stateful object.
type object struct {
	kind    uint32 // NFT_OBJECT_*
	name    string
	data    func(*netlink.Message) // adds the attributes of any kind but a counter
	packets uint64                 // of a counter that was read from the kernel
}

func (o object) isCounter() bool { return o.kind == unix.NFT_OBJECT_COUNTER }

// addCounters adds named counters, whose values survive every update.
func (t *table) addCounters(names ...string) {
	for _, name := range names {
		counter := object{kind: unix.NFT_OBJECT_COUNTER, name: name}
		if _, exists := t.object(counter); !exists {
			t.objects = append(t.objects, counter)
		}
	}
}

// object returns the table's object with the kind and name of o.
func (t *table) object(o object) (object, bool) {
	for _, own := range t.objects {
		if own.kind == o.kind && own.name == o.name {
			return own, true
		}
	}
	return object{}, false
}

// encode completes a table: it encodes the rules, and gives each the comment with their digest.
func (t *table) encode() error {
	var rules []*netlink.Message
	for _, ch := range t.chains {
		for _, exprs := range ch.rules {
			m, err := t.ruleMessage(ch.name, exprs)
			if err != nil {
				return err
			}
			rules = append(rules, m)
		}
	}
	t.encodedRules = append(t.anonymousSetMessages(), rules...)

	declarations := t.declarations(newTable(t.tableID), nil)
	text := digestOf(append(declarations, t.encodedRules...))
	if t.kept.basis != "" {
		text = t.kept.basis + "-" + text
	}
	if t.commentText != nil {
		text = t.commentText(text, len(rules))
	}

	for i := range t.chains {
		ch := &t.chains[i]
		ch.comments = make([]string, len(ch.rules))
		for j := range ch.rules {
			ch.comments[j] = fmt.Sprintf("%s%s %d.%d", ownerMark, text, i, j)
			withComment(rules[0], ch.comments[j])
			rules = rules[1:]
		}
	}
	return nil
}

// digestOf returns a short hash of messages.
func digestOf(messages []*netlink.Message) string {
	h := sha256.New()
	var b []byte
	for _, m := range messages {
		b = m.AppendTo(b[:0], 0, 0)
		h.Write(b)
	}
	return hex.EncodeToString(h.Sum(nil)[:8])
}

// dropRules frees what is not needed to compare and update a table once it is installed.
func (t *table) dropRules() {
	t.encodedRules, t.anonymous, t.kept, t.commentText = nil, nil, keptElements{}, nil
	for i := range t.chains {
		t.chains[i].rules = nil
	}
}

// equal reports whether two encoded or installed tables have the same rules and elements.
func (t *table) equal(o *table) bool {
	if len(t.chains) == 0 || len(o.chains) == 0 {
		return t.isMissing() && o.isMissing()
	}
	return t.hasRulesOf(o) && t.checksum() == o.checksum()
}

// hasRulesOf reports whether two tables differ at most in the elements of their named sets.
func (t *table) hasRulesOf(o *table) bool {
	if t.copied || o.copied {
		return false
	}
	if len(t.chains) != len(o.chains) || len(t.objects) != len(o.objects) || t.dormant != o.dormant {
		return false
	}

	for _, ch := range t.chains {
		other := o.chain(ch.name)
		if other == nil || other.hook != ch.hook || !slices.Equal(other.comments, ch.comments) {
			return false
		}
	}
	for _, own := range t.objects {
		if _, exists := o.object(own); !exists {
			return false
		}
	}
	return maps.EqualFunc(t.named, o.named, namedSet.sameType)
}
