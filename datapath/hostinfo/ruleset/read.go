package ruleset

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// ErrChanging means that the rules changed during every attempt to read them.
var ErrChanging = errors.New("the firewall rules are changing")

const readAttempts = 5

// Read returns a consistent copy of the rules that VXLAN packets may pass, through a
// NETLINK_NETFILTER socket. It omits the tables for which skip reports true.
func Read(c *netlink.Conn, skip func(table string) bool) (Ruleset, error) {
	wanted := func(b base) bool { return !skip(b.table.name) && isBypassed(b) }

	for range readAttempts {
		r := &reader{conn: c}
		before := r.generation()
		bases := r.bases(wanted)
		if r.err == nil && len(bases) == 0 {
			return Ruleset{}, nil // there was a single dump, which is consistent
		}

		// A change also explains an error, such as a set that is gone.
		check := &reader{conn: c}
		if after := check.generation(); after != before && check.err == nil {
			continue
		}
		if err := cmp.Or(r.err, check.err); err != nil {
			return Ruleset{}, fmt.Errorf("failed to read the firewall rules: %w", err)
		}
		return Ruleset{bases: bases}, nil
	}
	return Ruleset{}, ErrChanging
}

// ReadFirewall is like Read for all IP traffic. Of the skipped tables, it reads the chains of
// vxlanTable that exempt VXLAN packets from connection tracking.
//
// The copy may mix the states before and after a concurrent change. heddle's own changes count as
// such, and a busy node would otherwise get no diagnosis.
func ReadFirewall(c *netlink.Conn, skip func(table string) bool, vxlanTable string) (Firewall, error) {
	wanted := func(b base) bool {
		mayUntrackVXLAN := b.table.name == vxlanTable && b.precedesConntrack()
		return !skip(b.table.name) || mayUntrackVXLAN
	}

	var r *reader
	var bases []base
	for range readAttempts {
		r = &reader{conn: c}
		bases = r.bases(wanted)
		if !errors.Is(r.err, unix.ENOENT) { // otherwise, a set was deleted meanwhile
			break
		}
	}
	if r.err != nil {
		return Firewall{}, fmt.Errorf("failed to list the nftables rules: %w", r.err)
	}

	var f Firewall
	for _, b := range bases {
		if skip(b.table.name) {
			f.vxlanChains = append(f.vxlanChains, b)
		} else {
			f.bases = append(f.bases, b)
		}
	}
	return f, nil
}

// HasBridgeChains reports whether there is a chain of the bridge family, ignoring the tables for
// which skip reports true.
func HasBridgeChains(c *netlink.Conn, skip func(table string) bool) (bool, error) {
	r := &reader{conn: c}
	chains := r.dump(request(unix.NFT_MSG_GETCHAIN, unix.NFPROTO_BRIDGE))
	isThirdParty := func(chain object) bool { return !skip(chain.text(unix.NFTA_CHAIN_TABLE)) }
	return slices.ContainsFunc(chains, isThirdParty), r.err
}

// reader keeps its first error, and reads nothing after that.
type reader struct {
	conn *netlink.Conn
	err  error

	readsNAT bool // untracked packets never reach NAT chains, and iptables allows no DROP in them
}

// object is a chain, a rule or a part of a set in a dump.
type object struct {
	attributes
	family byte
}

func request(typ uint16, family byte) *netlink.Message {
	return netlink.Request(unix.NFNL_SUBSYS_NFTABLES<<8|typ, 0, netlink.Netfilter(family, 0))
}

func (r *reader) get(m *netlink.Message) (a attributes) {
	if r.err == nil {
		r.err = r.conn.Get(m, func(b []byte) { a = b[netlink.NetfilterSize:] })
	}
	return a
}

func (r *reader) dump(m *netlink.Message) (all []object) {
	if r.err == nil {
		r.err = r.conn.Dump(m, func() { all = nil }, func(b []byte) {
			all = append(all, object{attributes: b[netlink.NetfilterSize:], family: b[0]})
		})
	}
	return all
}

func (r *reader) generation() uint32 {
	return r.get(request(unix.NFT_MSG_GETGEN, unix.AF_UNSPEC)).u32(unix.NFTA_GEN_ID)
}

// bases reads the wanted base chains and everything that they refer to. wanted sees each without
// its rules.
func (r *reader) bases(wanted func(base) bool) (all []base) {
	type tableKey struct {
		family byte
		name   string
	}
	tables := map[tableKey]*tableReader{}

	for _, obj := range r.dump(request(unix.NFT_MSG_GETCHAIN, unix.AF_UNSPEC)) {
		key := tableKey{family: obj.family, name: obj.text(unix.NFTA_CHAIN_TABLE)}
		if tables[key] == nil {
			tables[key] = newTableReader(r, key.family, key.name)
		}
		t := tables[key]
		name := obj.text(unix.NFTA_CHAIN_NAME)
		if !t.hasChain(name) {
			t.chains[name] = nil // it exists, but has not been read
		}

		isRead := r.readsNAT || obj.text(unix.NFTA_CHAIN_TYPE) != "nat"
		if b, ok := decodeBase(obj, t.table); ok && isRead && wanted(b) {
			b.chain = t.chain(name)
			all = append(all, b)
		}
	}
	return all
}

// decodeBase reports whether a chain is a base chain that sees IP packets, and returns it without its rules.
func decodeBase(obj object, t *table) (b base, ok bool) {
	attachment := obj.get(unix.NFTA_CHAIN_HOOK)
	if attachment == nil || familyNames[obj.family] == "" {
		return b, false
	}

	b = base{
		chain:         &chain{table: t},
		hook:          decodeHook(obj.family, attachment.u32(unix.NFTA_HOOK_HOOKNUM)),
		priority:      int32(attachment.u32(unix.NFTA_HOOK_PRIORITY)),
		dropsByPolicy: obj.u32(unix.NFTA_CHAIN_POLICY) == nfDrop,
		devices:       decodeDevices(attachment),
	}
	return b, true
}

func decodeHook(family byte, number uint32) hook {
	switch {
	case family == unix.NFPROTO_NETDEV && number == unix.NF_NETDEV_INGRESS, number == nfInetIngress:
		return ingress
	case family == unix.NFPROTO_NETDEV:
		return egress
	}
	return hook(number)
}

// decodeDevices returns the devices of a hook, or nil if it may apply to any.
func decodeDevices(attachment attributes) (names []string) {
	for typ, name := range netlink.Attributes(attachment.get(nftaHookDevs)) {
		if typ != nftaDeviceName { // a wildcard
			return nil
		}
		names = append(names, netlink.Text(name))
	}
	return names
}

// tableReader reads the chains and sets of one table when they are first referred to.
type tableReader struct {
	*reader
	*table
	rules   map[string][]object // by chain; nil until the first chain is read
	dynamic map[string]bool     // the sets that a rule updates
	sets    map[string]*set
}

func newTableReader(r *reader, family byte, name string) *tableReader {
	return &tableReader{
		reader:  r,
		table:   &table{family: family, name: name, chains: map[string]*chain{}},
		dynamic: map[string]bool{},
		sets:    map[string]*set{},
	}
}

// readRules dumps the rules of all chains, because any of them may update a set.
func (t *tableReader) readRules() {
	t.rules = map[string][]object{}
	for _, obj := range t.dump(request(unix.NFT_MSG_GETRULE, t.family).Str(unix.NFTA_RULE_TABLE, t.name)) {
		chainName := obj.text(unix.NFTA_RULE_CHAIN)
		t.rules[chainName] = append(t.rules[chainName], obj)

		for _, item := range netlink.Attributes(obj.get(unix.NFTA_RULE_EXPRESSIONS)) {
			expr := attributes(item)
			if expr.text(unix.NFTA_EXPR_NAME) == "dynset" {
				setName := expr.get(unix.NFTA_EXPR_DATA).text(unix.NFTA_DYNSET_SET_NAME)
				t.dynamic[setName] = true
			}
		}
	}
}

func (t *tableReader) chain(name string) *chain {
	if c := t.chains[name]; c != nil {
		return c
	}
	if t.rules == nil {
		t.readRules()
	}

	c := &chain{table: t.table, name: name}
	t.chains[name] = c
	for i, obj := range t.rules[name] {
		c.rules = append(c.rules, &rule{
			chain:       c,
			number:      i + 1,
			handle:      obj.u64(unix.NFTA_RULE_HANDLE),
			expressions: t.decodeExpressions(obj.get(unix.NFTA_RULE_EXPRESSIONS)),
		})
	}
	return c
}

func (t *tableReader) set(name string) *set {
	if t.sets[name] == nil {
		t.sets[name] = t.readSet(name)
	}
	return t.sets[name]
}

func (t *tableReader) readSet(name string) *set {
	a := t.get(request(unix.NFT_MSG_GETSET, t.family).
		Str(unix.NFTA_SET_TABLE, t.name).Str(unix.NFTA_SET_NAME, name))
	flags := a.u32(unix.NFTA_SET_FLAGS)
	s := &set{
		keyLen:    int(a.u32(unix.NFTA_SET_KEY_LEN)),
		intervals: flags&unix.NFT_SET_INTERVAL != 0,
		stateful:  a.has(nftaSetExpr) || a.has(nftaSetExprs),
	}

	s.changing = flags&(unix.NFT_SET_TIMEOUT|unix.NFT_SET_EVAL) != 0 || t.dynamic[name]
	// The kernel's pipapo sets have several fields, and need no end elements.
	s.uncertain = s.intervals && a.get(unix.NFTA_SET_DESC).has(nftaDescConcat)

	parts := t.dump(request(unix.NFT_MSG_GETSETELEM, t.family).
		Str(unix.NFTA_SET_ELEM_LIST_TABLE, t.name).Str(unix.NFTA_SET_ELEM_LIST_SET, name))
	for _, part := range parts {
		for _, item := range netlink.Attributes(part.get(unix.NFTA_SET_ELEM_LIST_ELEMENTS)) {
			t.addElement(s, item)
		}
	}
	slices.SortFunc(s.elements, compareElements)
	return s
}

func (t *tableReader) addElement(s *set, a attributes) {
	flags := a.u32(unix.NFTA_SET_ELEM_FLAGS)
	s.stateful = s.stateful || a.has(unix.NFTA_SET_ELEM_EXPR) || a.has(nftaElemExprs)
	s.uncertain = s.uncertain || flags&nftElemCatchAll != 0 || a.has(nftaElemKeyEnd)

	e := element{key: a.data(unix.NFTA_SET_ELEM_KEY), end: flags&unix.NFT_SET_ELEM_INTERVAL_END != 0}
	if data := a.get(unix.NFTA_SET_ELEM_DATA); data.has(unix.NFTA_DATA_VERDICT) {
		e.verdict = []action{t.decodeVerdict(data)}
	}
	s.elements = append(s.elements, e)
}
