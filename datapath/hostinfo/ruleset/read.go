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

// Read returns a consistent copy of the rules through a NETLINK_NETFILTER socket. It omits the
// tables for which skip reports true.
func Read(c *netlink.Conn, skip func(table string) bool) (Ruleset, error) {
	const attempts = 5
	for range attempts {
		r := &reader{c: c}
		before := r.generation()
		rules := r.ruleset(skip)
		failed := r.err
		r.err = nil
		// Without base chains there was a single dump, which is consistent.
		if failed == nil && len(rules.bases) == 0 || r.generation() == before || r.err != nil {
			if err := cmp.Or(failed, r.err); err != nil {
				return Ruleset{}, fmt.Errorf("failed to read the firewall rules: %w", err)
			}
			return rules, nil
		}
	}
	return Ruleset{}, ErrChanging
}

// HasBridgeChains reports whether there is a chain of the bridge family, ignoring the tables for
// which skip reports true.
func HasBridgeChains(c *netlink.Conn, skip func(table string) bool) (bool, error) {
	r := &reader{c: c}
	return slices.ContainsFunc(r.dump(request(unix.NFT_MSG_GETCHAIN, unix.NFPROTO_BRIDGE)),
		func(o object) bool { return !skip(o.text(unix.NFTA_CHAIN_TABLE)) }), r.err
}

// reader keeps its first error, and reads nothing after that.
type reader struct {
	c   *netlink.Conn
	err error
}

type object struct {
	attributes
	family byte
}

func request(typ uint16, family byte) *netlink.Message {
	return netlink.Request(unix.NFNL_SUBSYS_NFTABLES<<8|typ, 0, netlink.Netfilter(family, 0))
}

func (r *reader) get(m *netlink.Message) (a attributes) {
	if r.err == nil {
		r.err = r.c.Get(m, func(b []byte) { a = b[netlink.NetfilterSize:] })
	}
	return a
}

func (r *reader) dump(m *netlink.Message) (all []object) {
	if r.err == nil {
		r.err = r.c.Dump(m, func() { all = nil }, func(b []byte) {
			all = append(all, object{b[netlink.NetfilterSize:], b[0]})
		})
	}
	return all
}

func (r *reader) generation() uint32 {
	return r.get(request(unix.NFT_MSG_GETGEN, unix.AF_UNSPEC)).u32(unix.NFTA_GEN_ID)
}

// families are those that see IPv4 packets. Bypassed frames still pass the bridge family.
var families = map[byte]string{
	unix.NFPROTO_IPV4: "ip", unix.NFPROTO_INET: "inet", unix.NFPROTO_NETDEV: "netdev",
}

func (r *reader) ruleset(skip func(string) bool) (rules Ruleset) {
	tables := map[string]*table{}
	for _, o := range r.dump(request(unix.NFT_MSG_GETCHAIN, unix.AF_UNSPEC)) {
		name := o.text(unix.NFTA_CHAIN_TABLE)
		b, applies := baseOf(o)
		if !applies || skip(name) {
			continue
		}
		key := families[o.family] + " " + name
		if tables[key] == nil {
			tables[key] = r.table(o.family, name)
		}
		b.chain = tables[key].chain(o.text(unix.NFTA_CHAIN_NAME))
		rules.bases = append(rules.bases, b)
	}
	return rules
}

// baseOf reports whether a chain is a base chain that VXLAN packets may pass. Untracked packets
// never reach NAT chains.
func baseOf(o object) (b base, applies bool) {
	const nfDrop, priorityRaw = 0, -300 // heddle's notrack rules have that priority
	hook := o.get(unix.NFTA_CHAIN_HOOK)
	if hook == nil || families[o.family] == "" || o.text(unix.NFTA_CHAIN_TYPE) == "nat" {
		return b, false
	}
	b.drops = o.u32(unix.NFTA_CHAIN_POLICY) == nfDrop
	b.netdev = o.family == unix.NFPROTO_NETDEV
	switch n := hook.u32(unix.NFTA_HOOK_HOOKNUM); {
	case b.netdev || n == nfInetIngress:
		b.incoming, b.devices = !b.netdev || n == unix.NF_NETDEV_INGRESS, devicesOf(hook)
	case n == unix.NF_INET_FORWARD:
		return b, false
	default:
		b.incoming = n == unix.NF_INET_PRE_ROUTING || n == unix.NF_INET_LOCAL_IN
		b.untracked = n == unix.NF_INET_LOCAL_IN || n == unix.NF_INET_POST_ROUTING ||
			int32(hook.u32(unix.NFTA_HOOK_PRIORITY)) > priorityRaw
	}
	return b, true
}

// devicesOf returns the devices of a hook, or nil if it may apply to any.
func devicesOf(hook attributes) (names []string) {
	for typ, name := range netlink.Attributes(hook.get(nftaHookDevs)) {
		if typ != nftaDeviceName { // a wildcard
			return nil
		}
		names = append(names, netlink.Text(name))
	}
	return names
}

// table decodes the chains and reads the sets of one table when they are first referred to.
type table struct {
	*reader
	family  byte
	name    string
	rules   map[string][]attributes // the expression lists of each chain
	dynamic map[string]bool         // the sets that a rule updates
	chains  map[string]*chain
	sets    map[string]*set
}

func (r *reader) table(family byte, name string) *table {
	t := &table{
		r, family, name,
		map[string][]attributes{},
		map[string]bool{},
		map[string]*chain{},
		map[string]*set{},
	}
	for _, rule := range r.dump(request(unix.NFT_MSG_GETRULE, family).Str(unix.NFTA_RULE_TABLE, name)) {
		in, list := rule.text(unix.NFTA_RULE_CHAIN), rule.get(unix.NFTA_RULE_EXPRESSIONS)
		t.rules[in] = append(t.rules[in], list)
		for _, e := range netlink.Attributes(list) {
			if e := attributes(e); e.text(unix.NFTA_EXPR_NAME) == "dynset" {
				t.dynamic[e.get(unix.NFTA_EXPR_DATA).text(unix.NFTA_DYNSET_SET_NAME)] = true
			}
		}
	}
	return t
}

func (t *table) chain(name string) *chain {
	if c := t.chains[name]; c != nil {
		return c
	}
	c := &chain{name: families[t.family] + " " + t.name + " " + name}
	t.chains[name] = c
	for _, list := range t.rules[name] {
		var rule []expression
		for _, e := range netlink.Attributes(list) {
			a := attributes(e)
			if e := t.decode(a.text(unix.NFTA_EXPR_NAME), a.get(unix.NFTA_EXPR_DATA)); e != nil {
				rule = append(rule, e)
			}
		}
		c.rules = append(c.rules, rule)
	}
	return c
}

// set returns a set, or nil if its elements have expressions, such as limits.
func (t *table) set(name string) *set {
	s, known := t.sets[name]
	if !known {
		s = t.readSet(name)
		t.sets[name] = s
	}
	return s
}

func (t *table) readSet(name string) *set {
	a := t.get(request(unix.NFT_MSG_GETSET, t.family).
		Str(unix.NFTA_SET_TABLE, t.name).Str(unix.NFTA_SET_NAME, name))
	if a.has(nftaSetExpr) || a.has(nftaSetExprs) {
		return nil
	}
	flags := a.u32(unix.NFTA_SET_FLAGS)
	s := &set{
		keyLen: int(a.u32(unix.NFTA_SET_KEY_LEN)), intervals: flags&unix.NFT_SET_INTERVAL != 0,
		uncertain: flags&(unix.NFT_SET_TIMEOUT|unix.NFT_SET_EVAL) != 0 || t.dynamic[name],
	}
	// The kernel's pipapo sets have several fields, and need no end elements.
	const nftaDescConcat = 2
	s.uncertain = s.uncertain || s.intervals && a.get(unix.NFTA_SET_DESC).has(nftaDescConcat)
	for _, part := range t.dump(request(unix.NFT_MSG_GETSETELEM, t.family).
		Str(unix.NFTA_SET_ELEM_LIST_TABLE, t.name).Str(unix.NFTA_SET_ELEM_LIST_SET, name)) {
		for _, b := range netlink.Attributes(part.get(unix.NFTA_SET_ELEM_LIST_ELEMENTS)) {
			a := attributes(b)
			if a.has(unix.NFTA_SET_ELEM_EXPR) || a.has(nftaElemExprs) {
				return nil
			}
			flags := a.u32(unix.NFTA_SET_ELEM_FLAGS)
			s.uncertain = s.uncertain || flags&nftElemCatchAll != 0 || a.has(nftaElemKeyEnd)
			e := element{key: a.data(unix.NFTA_SET_ELEM_KEY), end: flags&unix.NFT_SET_ELEM_INTERVAL_END != 0}
			if data := a.get(unix.NFTA_SET_ELEM_DATA); data.has(unix.NFTA_DATA_VERDICT) {
				e.verdict = []action{t.verdict(data)}
			}
			s.elements = append(s.elements, e)
		}
	}
	slices.SortFunc(s.elements, compareElements)
	return s
}
