package nft

import (
	"fmt"
	"hash/fnv"
	"iter"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// elementTable is a table that keeps most of its contents in named sets, and is updated in place
// (docs/dev/decisions/0052). An update writes the elements that differ. It replaces the rules, which
// are few, only if one of them differs.
//
// The comment of the only rule in stateChain holds the digest of the desired state and a checksum
// of all elements, from which installedDigest detects changes by other processes.
type elementTable struct {
	table
	digest   string
	counters []string                 // named counters, whose values survive a rewrite
	named    map[string]namedSet      // the sets that have elements
	groups   map[string]*elementGroup // by the set and key of their first element
}

const (
	stateChain = "state"
	// elementLayout takes the place of the digest in rule comments. Earlier releases parse it as
	// the digest of an intact table, and so keep the table until they know all backends.
	elementLayout = "elements"
)

// namedSet is the type of a named set. data is zero unless it is a map.
type namedSet struct {
	key, data nftables.SetDatatype
	flags     uint32 // with NFT_SET_TIMEOUT, the elements are neither written nor checked
	timeout   time.Duration
	size      uint32
}

// namedElement is an element of a named set. A map element has either data or a chain.
type namedElement struct {
	set, key, data, chain string
	end                   bool // it ends an interval
}

// elementGroup holds elements that are added and removed together. It is immutable, so that
// consecutive versions of a table can share it.
type elementGroup struct {
	elements []namedElement
	checksum uint64
	port     datapath.PortForward // the port that the elements were computed from, if any
}

func newElementTable(name, digest string) *elementTable {
	return &elementTable{
		table: table{name: name}, digest: digest,
		named: map[string]namedSet{}, groups: map[string]*elementGroup{},
	}
}

func newGroup(elements ...namedElement) *elementGroup {
	g := &elementGroup{elements: elements}
	for _, e := range elements {
		g.checksum += e.checksum()
	}
	return g
}

// checksum returns the element's part of a table's checksum. The parts are added, because the
// kernel lists elements in no particular order.
func (e namedElement) checksum() uint64 {
	h := fnv.New64a()
	for _, field := range [...]string{e.set, e.key, e.data, e.chain} {
		h.Write([]byte(field))
	}
	// FNV is nearly linear in its last bytes, so two changes could cancel out in the sum.
	sum := h.Sum64()
	return (sum ^ sum>>32) * (sum | 1)
}

// put adds an element to a named set, unless the set already has its key.
func (t *elementTable) put(set string, typ namedSet, key, data []byte) {
	if id := set + string(key); t.groups[id] == nil {
		t.named[set] = typ
		t.groups[id] = newGroup(namedElement{set: set, key: string(key), data: string(data)})
	}
}

// hasSet reports whether a named set has elements.
func (t *elementTable) hasSet(name string) bool {
	_, has := t.named[name]
	return has
}

// finish adds the state chain and the comment text that installedDigest parses.
func (t *elementTable) finish() *elementTable {
	t.chains = append(t.chains,
		chain{name: stateChain, rules: [][]expr.Any{verdict(expr.VerdictReturn)}})
	rules := 0
	for _, ch := range t.chains {
		rules += len(ch.rules)
	}
	t.text = fmt.Sprintf("entrance %s of %d", elementLayout, rules)
	t.counters = slices.Compact(slices.Sorted(slices.Values(t.counters)))
	return t
}

// stateRule returns the message that adds the rule of the state chain.
func (t *elementTable) stateRule() (*netlink.Message, error) {
	var checksum uint64
	for _, g := range t.groups {
		checksum += g.checksum
	}
	last := len(t.chains) - 1
	return t.ruleMessage(stateChain, t.chains[last].rules[0],
		fmt.Sprintf("%s %s %x", t.comment(last, 0), t.digest, checksum))
}

// replacement returns the messages that replace any table of the same name, or delete it if t has
// no chains. counts holds the initial values of counters.
func (t *elementTable) replacement(counts map[string]uint64) ([]*netlink.Message, error) {
	create := t.message(unix.NFT_MSG_NEWTABLE, unix.NLM_F_CREATE)
	all := []*netlink.Message{create, t.message(unix.NFT_MSG_DELTABLE, 0)}
	if len(t.chains) == 0 {
		return all, nil
	}
	contents, err := t.update(newElementTable(t.name, ""), counts)
	return append(append(all, create), contents...), err
}

// update returns the messages that turn the installed table prev into t.
func (t *elementTable) update(
	prev *elementTable, counts map[string]uint64,
) ([]*netlink.Message, error) {
	deleted, added := t.changedElements(prev)
	flush := t.message(unix.NFT_MSG_DELRULE, 0)
	var objects []*netlink.Message
	if reflect.DeepEqual(t.table, prev.table) && maps.Equal(t.named, prev.named) &&
		slices.Equal(t.counters, prev.counters) {
		flush.Str(unix.NFTA_RULE_CHAIN, stateChain)
	} else {
		rules, err := t.ruleMessages()
		if err != nil {
			return nil, err
		}
		objects = slices.Concat(prev.deletions(t), t.additions(prev, counts), rules)
	}
	state, err := t.stateRule()
	// An object can be deleted only after the rules and elements that refer to it.
	return slices.Concat([]*netlink.Message{flush},
		t.elementMessages(unix.NFT_MSG_DELSETELEM, deleted), objects,
		t.elementMessages(unix.NFT_MSG_NEWSETELEM, added), []*netlink.Message{state}), err
}

// changedElements returns the elements to delete from prev and to add to it, by set.
func (t *elementTable) changedElements(prev *elementTable) (deleted, added map[string][]setElement) {
	deleted, added = map[string][]setElement{}, map[string][]setElement{}
	for e := range prev.elementsNotIn(t) {
		if t.hasSet(e.set) { // otherwise the whole set is deleted
			appendElement(deleted, e.set, setElement{key: []byte(e.key)})
		}
	}
	for e := range t.elementsNotIn(prev) {
		element := setElement{key: []byte(e.key), chain: e.chain, end: e.end}
		if e.data != "" {
			element.data = []byte(e.data)
		}
		appendElement(added, e.set, element)
	}
	return deleted, added
}

// elementsNotIn yields the elements that other lacks. An element has the same position in every
// version of its group.
func (t *elementTable) elementsNotIn(other *elementTable) iter.Seq[namedElement] {
	return func(yield func(namedElement) bool) {
		for id, g := range t.groups {
			o := other.groups[id]
			if o == g {
				continue
			}
			for i, e := range g.elements {
				if (o == nil || i >= len(o.elements) || o.elements[i] != e) && !yield(e) {
					return
				}
			}
		}
	}
}

func (t *elementTable) hasChain(name string) bool {
	return slices.ContainsFunc(t.chains, func(ch chain) bool { return ch.name == name })
}

// deletions returns the messages that delete the named sets, chains and counters that next lacks.
func (t *elementTable) deletions(next *elementTable) (all []*netlink.Message) {
	for name := range t.named {
		if !next.hasSet(name) {
			all = append(all, t.message(unix.NFT_MSG_DELSET, 0).Str(unix.NFTA_SET_NAME, name))
		}
	}
	for _, ch := range t.chains {
		if !next.hasChain(ch.name) {
			all = append(all, t.message(unix.NFT_MSG_DELCHAIN, 0).Str(unix.NFTA_CHAIN_NAME, ch.name))
		}
	}
	for _, name := range t.counters {
		if !slices.Contains(next.counters, name) {
			all = append(all, t.counterMessage(unix.NFT_MSG_DELOBJ, 0, name))
		}
	}
	return all
}

// additions returns the messages that create the named sets, chains and counters that prev lacks.
func (t *elementTable) additions(
	prev *elementTable, counts map[string]uint64,
) (all []*netlink.Message) {
	for i, name := range slices.Sorted(maps.Keys(t.named)) {
		if !prev.hasSet(name) {
			id := uint32(len(t.sets) + 1 + i) // after those of the anonymous sets
			all = append(all, t.setMessage(name, id, 0, t.named[name]))
		}
	}
	for _, ch := range t.chains {
		if !prev.hasChain(ch.name) {
			all = append(all, t.chainMessage(ch))
		}
	}
	for _, name := range t.counters {
		if !slices.Contains(prev.counters, name) {
			all = append(all, t.newCounterMessage(name, counts[name]))
		}
	}
	return all
}

// ruleMessages returns the messages that add all rules except that of the state chain, with their
// anonymous sets.
func (t *elementTable) ruleMessages() (all []*netlink.Message, err error) {
	for _, s := range t.sets {
		all = append(all, t.anonymousSetMessages(s)...)
	}
	for i, ch := range t.chains[:len(t.chains)-1] {
		for j, exprs := range ch.rules {
			m, err := t.ruleMessage(ch.name, exprs, t.comment(i, j))
			if err != nil {
				return nil, fmt.Errorf("failed to encode a rule of table %s: %w", t.name, err)
			}
			all = append(all, m)
		}
	}
	return all, nil
}

// install writes t in one transaction, or deletes the table if t has no chains. If shared is set,
// other programs use the namespace too, and it fails if the installed table is not heddle's.
func (c *Conn) install(t *elementTable, shared bool) error {
	prev := c.installed[t.name]
	delete(c.installed, t.name)
	if len(t.chains) == 0 {
		return c.replace(t, shared)
	}
	if prev != nil {
		switch err := c.update(t, prev); {
		case err == nil:
			c.installed[t.name] = t
			return nil
		case isTooLarge(err) && !c.inParts: // nothing was sent, and a replacement would lose the dynamic sets
			c.installed[t.name] = prev
			return fmt.Errorf("failed to write table %s: %w", t.name, err)
		}
		// Another process has changed the table since it was last read.
	}
	if err := c.replace(t, shared); err != nil {
		return err
	}
	c.installed[t.name] = t
	return nil
}

func (c *Conn) update(t, prev *elementTable) error {
	all, err := t.update(prev, nil)
	if err != nil {
		return err
	}
	return c.transact(all...)
}

// replace is like install, but assumes nothing about the installed table.
func (c *Conn) replace(t *elementTable, shared bool) error {
	var counts map[string]uint64
	if shared {
		if err := c.withLibrary(func(lib *nftables.Conn) error {
			exists, err := t.exists(lib)
			if err == nil && exists && len(t.counters) > 0 {
				counts, err = t.counterValues(lib)
			}
			if err != nil || !exists {
				return err
			}
			return t.checkOwned(lib)
		}); err != nil {
			return err
		}
	}
	all, err := t.replacement(counts)
	if err != nil {
		return err
	}
	if err := c.transact(all...); err != nil {
		return explainUnsupported(fmt.Errorf("failed to write table %s: %w", t.name, err))
	}
	return nil
}
