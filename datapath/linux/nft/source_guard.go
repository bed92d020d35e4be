package nft

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// ErrNoEgressHook is the error of a kernel that can't judge what leaves by a link.
var ErrNoEgressHook = errors.New("this kernel has no hook for what leaves by a link")

// SetSourceGuard writes a guard, in place of one that is there.
func (c *Conn) SetSourceGuard(l datapath.SourceGuard) error {
	hook := uint32(unix.NF_NETDEV_INGRESS)
	if l.Out {
		hook = unix.NF_NETDEV_EGRESS
	}
	name := guardPrefix + l.Link
	table := func(typ, flags uint16) *netlink.Message {
		return netdev(typ, flags).Str(unix.NFTA_TABLE_NAME, name)
	}
	var all []*netlink.Message
	switch err := c.Get(table(unix.NFT_MSG_GETTABLE, 0), func([]byte) {}); {
	case err == nil:
		all = append(all, table(unix.NFT_MSG_DELTABLE, 0))
	case !errors.Is(err, unix.ENOENT):
		return explainGuard(err)
	}
	chain := netdev(unix.NFT_MSG_NEWCHAIN, unix.NLM_F_CREATE).Str(unix.NFTA_CHAIN_TABLE, name).
		Str(unix.NFTA_CHAIN_NAME, guardChain).Str(unix.NFTA_CHAIN_TYPE, "filter")
	chain.Nest(unix.NFTA_CHAIN_HOOK|unix.NLA_F_NESTED, func() {
		chain.BE32(unix.NFTA_HOOK_HOOKNUM, hook).BE32(unix.NFTA_HOOK_PRIORITY, 0).
			Str(unix.NFTA_HOOK_DEV, l.Link)
	})
	all = append(all, table(unix.NFT_MSG_NEWTABLE, unix.NLM_F_CREATE), strangers(name), chain)
	rules := guardRules(l)
	for i, comment := range guardComments(l, rules) {
		m := netdev(unix.NFT_MSG_NEWRULE, unix.NLM_F_CREATE|unix.NLM_F_APPEND).
			Str(unix.NFTA_RULE_TABLE, name).Str(unix.NFTA_RULE_CHAIN, guardChain)
		if err := addRule(m, unix.NFPROTO_NETDEV, rules[i].exprs(), comment); err != nil {
			return fmt.Errorf("encode rule %d: %w", i, err)
		}
		all = append(all, m)
	}
	err := c.transact(all...)
	if l.Out && errors.Is(err, unix.EOPNOTSUPP) {
		return ErrNoEgressHook
	}
	return explainGuard(err)
}

// strangers is the set in which a source guard notes addresses.
func strangers(table string) *netlink.Message {
	const ipv6 = 8 // as nft's types are numbered, for who lists it
	set := netdev(unix.NFT_MSG_NEWSET, unix.NLM_F_CREATE).Str(unix.NFTA_SET_TABLE, table).
		Str(unix.NFTA_SET_NAME, lockSet).
		BE32(unix.NFTA_SET_FLAGS, unix.NFT_SET_EVAL).BE32(unix.NFTA_SET_KEY_TYPE, ipv6).
		BE32(unix.NFTA_SET_KEY_LEN, 16).BE32(unix.NFTA_SET_ID, 1)
	set.Nest(unix.NFTA_SET_DESC|unix.NLA_F_NESTED, func() {
		set.BE32(unix.NFTA_SET_DESC_SIZE, lockSetSize)
	})
	return set
}

// DelSourceGuard deletes the guard of a link.
func (c *Conn) DelSourceGuard(link string) error {
	return c.transact(netdev(unix.NFT_MSG_DELTABLE, 0).Str(unix.NFTA_TABLE_NAME, guardPrefix+link))
}

func explainGuard(err error) error {
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EPROTONOSUPPORT) ||
		errors.Is(err, unix.EAFNOSUPPORT) {
		return datapath.Errorf(datapath.Unsupported,
			"this kernel lacks nf_tables for netdev, by which workloads are kept from forging addresses: %w; load the module nf_tables", err)
	}
	return err
}

// Dropped is how many frames the source guards of a namespace have dropped since they were written,
// by port and kind. Any goroutine may ask.
func (t *Tables) Dropped(ns datapath.NS) (map[string]map[datapath.Forgery]uint64, error) {
	c, err := t.openAt(ns)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	locks, err := c.readGuards()
	out := map[string]map[datapath.Forgery]uint64{}
	for port, l := range locks {
		out[port] = l.dropped
	}
	return out, err
}

// Strangers are addresses that a port's workload has used and may not, the first few since its
// guard was written. Any goroutine may ask.
func (t *Tables) Strangers(ns datapath.NS, port string) (all []netip.Addr, err error) {
	c, err := t.openAt(ns)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	list := netdev(unix.NFT_MSG_GETSETELEM, 0).Str(unix.NFTA_SET_ELEM_LIST_TABLE, guardPrefix+port).
		Str(unix.NFTA_SET_ELEM_LIST_SET, lockSet)
	err = c.Dump(list, func() { all = nil }, func(b []byte) {
		if len(b) <= netlink.NetfilterSize {
			return
		}
		for _, e := range netlink.Attributes(
			netlink.Attribute(b[netlink.NetfilterSize:], unix.NFTA_SET_ELEM_LIST_ELEMENTS)) {
			key := netlink.Attribute(netlink.Attribute(e, unix.NFTA_SET_ELEM_KEY),
				unix.NFTA_DATA_VALUE)
			a, ok := netip.AddrFromSlice(key)
			if ok && !slices.ContainsFunc(key[4:], func(b byte) bool { return b != 0 }) {
				a = netip.AddrFrom4([4]byte(key))
			}
			if ok && !a.IsUnspecified() { // who has no address yet asks for one
				all = append(all, a)
			}
		}
	})
	slices.SortFunc(all, netip.Addr.Compare)
	return all, err
}

// GuardTable is what nf_tables has of a source guard.
type GuardTable struct {
	on       string   // the device that its chain sees
	comments []string // of its rules
	dropped  map[datapath.Forgery]uint64
	stood    string // what it was found to allow
}

// Stands says whether the guard is there as it would be written.
func (l *GuardTable) Stands(want datapath.SourceGuard) bool {
	allows := want.Allows()
	if l.stood != allows && l.on == want.Link &&
		slices.Equal(l.comments, guardComments(want, guardRules(want))) {
		l.stood = allows
	}
	return l.stood == allows
}

// SourceGuards are the tables of guards by port, but for their counters, which may be old: they are
// read anew when there was a transaction in the namespace since, since a thousand have 30,000
// rules. A kernel without such tables has none: whoever wants one learns of it.
func (c *Conn) SourceGuards() (all map[string]*GuardTable, err error) {
	generation, err := c.generation()
	if err == nil && (c.known == nil || c.knownAt != generation) {
		if all, err = c.readGuards(); err == nil {
			c.known, c.knownAt = all, generation
		}
	}
	if datapath.FaultOf(explainGuard(err)) == datapath.Unsupported {
		return nil, nil
	}
	return c.known, err
}

// generation is that of all rules in the namespace. Each transaction makes another.
func (c *Conn) generation() (g uint32, err error) {
	err = c.Get(netdev(unix.NFT_MSG_GETGEN, 0), func(b []byte) {
		if len(b) > netlink.NetfilterSize {
			g = netlink.BE32(netlink.Attribute(b[netlink.NetfilterSize:], unix.NFTA_GEN_ID))
		}
	})
	return g, err
}

// readGuards are the tables of source guards, by port.
func (c *Conn) readGuards() (map[string]*GuardTable, error) {
	all := map[string]*GuardTable{}
	list := func(typ uint16, begin func(l *GuardTable), row func(l *GuardTable, b []byte)) error {
		err := c.Dump(netdev(typ, 0), func() {
			for _, l := range all {
				begin(l)
			}
		}, func(b []byte) {
			if len(b) < netlink.NetfilterSize {
				return
			}
			// the table's name in all kinds
			port, is := strings.CutPrefix(
				netlink.Text(netlink.Attribute(b[netlink.NetfilterSize:], unix.NFTA_TABLE_NAME)),
				guardPrefix)
			if !is {
				return
			}
			if all[port] == nil {
				all[port] = &GuardTable{dropped: map[datapath.Forgery]uint64{}}
			}
			row(all[port], b[netlink.NetfilterSize:])
		})
		if err != nil {
			return fmt.Errorf("list locks: %w", err)
		}
		return nil
	}
	err := list(unix.NFT_MSG_GETTABLE, func(*GuardTable) {}, func(*GuardTable, []byte) {})
	if err == nil {
		err = list(unix.NFT_MSG_GETCHAIN, func(l *GuardTable) { l.on = "" }, (*GuardTable).addChain)
	}
	if err == nil {
		err = list(unix.NFT_MSG_GETRULE, func(l *GuardTable) { l.comments = nil; clear(l.dropped) },
			(*GuardTable).addRule)
	}
	return all, err
}

func (l *GuardTable) addChain(b []byte) {
	hook := netlink.Attribute(b, unix.NFTA_CHAIN_HOOK)
	if netlink.Text(netlink.Attribute(b, unix.NFTA_CHAIN_NAME)) == guardChain &&
		netlink.BE32(netlink.Attribute(hook, unix.NFTA_HOOK_PRIORITY)) == 0 {
		l.on = netlink.Text(netlink.Attribute(hook, unix.NFTA_HOOK_DEV))
	}
}

func (l *GuardTable) addRule(b []byte) {
	comment, _ := userdata.GetString(netlink.Attribute(b, unix.NFTA_RULE_USERDATA),
		userdata.TypeComment)
	l.comments = append(l.comments, comment)
	kind := datapath.Forgery(comment[strings.LastIndexByte(comment, ' ')+1:])
	if kind == "" {
		return
	}
	for _, e := range netlink.Attributes(netlink.Attribute(b, unix.NFTA_RULE_EXPRESSIONS)) {
		if netlink.Text(netlink.Attribute(e, unix.NFTA_EXPR_NAME)) == "counter" {
			packets := netlink.Attribute(netlink.Attribute(e, unix.NFTA_EXPR_DATA),
				unix.NFTA_COUNTER_PACKETS)
			if len(packets) == 8 {
				l.dropped[kind] += binary.BigEndian.Uint64(packets)
			}
		}
	}
}
