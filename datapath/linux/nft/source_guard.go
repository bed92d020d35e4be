package nft

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// ErrNoEgressHook means that the kernel cannot filter the frames that leave a link.
var ErrNoEgressHook = errors.New("the kernel lacks the nftables netdev egress hook")

// LacksEgressHook reports whether the kernel refuses a source guard at the egress hook. Its version
// does not tell, because the hook is optional and may be backported.
var LacksEgressHook = sync.OnceValue(func() bool {
	err := netns.Temporary(func() error {
		c, err := netlink.Dial(unix.NETLINK_NETFILTER)
		if err != nil {
			return err
		}
		defer c.Close()
		return (&Conn{Conn: c}).SetSourceGuard(datapath.SourceGuard{Link: "lo", Egress: true})
	})
	return errors.Is(err, ErrNoEgressHook)
})

func guardTable(link string) tableID { return tableID{unix.NFPROTO_NETDEV, guardPrefix + link} }

// SetSourceGuard writes a source guard, replacing an existing one.
func (c *Conn) SetSourceGuard(g datapath.SourceGuard) error {
	all, err := guardMessages(g, guardVersion())
	if err != nil {
		return err
	}

	id := guardTable(g.Link)
	installed, err := c.lookUp(id.message(unix.NFT_MSG_GETTABLE, 0))
	if err != nil {
		return explainGuard(err)
	}
	if installed != nil {
		all = slices.Insert(all, 0, id.message(unix.NFT_MSG_DELTABLE, 0))
	}

	err = c.transact(all...)
	if g.Shaper != "" && errors.Is(err, unix.ENOENT) {
		return datapath.Errorf(datapath.Unsupported, "the kernel cannot limit outbound bandwidth: %w; load the module nft_fwd_netdev", err)
	}
	if g.Egress && errors.Is(err, unix.EOPNOTSUPP) {
		return ErrNoEgressHook
	}
	return explainGuard(err)
}

// guardMessages returns the messages that create a source guard's table.
func guardMessages(g datapath.SourceGuard, version string) (_ []*netlink.Message, err error) {
	t := newTable(guardTable(g.Link))
	for _, f := range families {
		t.named[spoofedSet+f.suffix] = namedSet{key: f.addrType(), flags: unix.NFT_SET_EVAL, size: spoofedSetSize}
	}
	t.chains = guardChains(g, version)
	t.encodedRules, err = t.commentedRules(t.chains...)
	return t.replacement(newTable(t.tableID)), err
}

// DelSourceGuard deletes the guard of a link.
func (c *Conn) DelSourceGuard(link string) error {
	return c.transact(guardTable(link).message(unix.NFT_MSG_DELTABLE, 0))
}

func explainGuard(err error) error {
	if isUnsupported(err) {
		return datapath.Errorf(datapath.Unsupported,
			"the kernel lacks nftables support for the netdev family, which is needed to prevent address spoofing: %w; load the module nf_tables", err)
	}
	return err
}

// Dropped returns how many frames the source guards of a namespace have dropped since they were
// written, by port and kind. It is safe for concurrent use.
func (t *Tables) Dropped(ns datapath.NS) (map[string]map[datapath.SpoofKind]uint64, error) {
	c, err := t.openAt(ns)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	guards, err := c.readGuards()
	dropped := map[string]map[datapath.SpoofKind]uint64{}
	for port, g := range guards {
		dropped[port] = g.dropped
	}
	return dropped, err
}

// SpoofedAddrs returns the first few addresses that a port's workload has spoofed since its guard was
// written. It is safe for concurrent use.
func (t *Tables) SpoofedAddrs(ns datapath.NS, port string) (all []netip.Addr, err error) {
	c, err := t.openAt(ns)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	for _, f := range families {
		elements, err := c.listElements(guardTable(port), spoofedSet+f.suffix)
		if err != nil {
			return nil, err
		}
		for _, e := range elements {
			// A workload without an address sends from the unspecified one.
			if a, ok := netip.AddrFromSlice(keyOf(e)); ok && !a.IsUnspecified() {
				all = append(all, a)
			}
		}
	}
	slices.SortFunc(all, netip.Addr.Compare)
	return all, nil
}

// GuardTable is the observed state of a source guard.
type GuardTable struct {
	device   string   // the device that its chain is attached to
	comments []string // of its rules
	copied   bool     // some rule is not an original
	dropped  map[datapath.SpoofKind]uint64
	matched  string // the Allows string that it last matched
}

// Matches reports whether the installed guard is the desired one.
func (g *GuardTable) Matches(want datapath.SourceGuard) bool {
	allows := want.Allows()
	if g.matched != allows && g.device == want.Link && !g.copied {
		desired := table{chains: guardChains(want, guardVersion())}
		if slices.Equal(g.comments, desired.comments()) {
			g.matched = allows
		}
	}
	return g.matched == allows
}

// SourceGuards returns the installed guards by port. A thousand guards have 30,000 rules, so the
// result is cached until the next transaction in the namespace, and its counters may be stale.
//
// If the kernel lacks netdev tables, the result is empty; SetSourceGuard reports the error.
func (c *Conn) SourceGuards() (all map[string]*GuardTable, err error) {
	generation, err := c.generation()
	if err == nil && (c.guards == nil || c.guardsGeneration != generation) {
		if all, err = c.readGuards(); err == nil {
			c.guards, c.guardsGeneration = all, generation
		}
	}
	if datapath.FaultOf(explainGuard(err)) == datapath.Unsupported {
		return nil, nil
	}
	return c.guards, err
}

// generation returns the namespace's nftables generation, which changes with every transaction.
func (c *Conn) generation() (g uint32, err error) {
	err = c.Get(netdevMessage(unix.NFT_MSG_GETGEN, 0), func(b []byte) {
		if len(b) > netlink.NetfilterSize {
			g = netlink.BE32(netlink.Attribute(b[netlink.NetfilterSize:], unix.NFTA_GEN_ID))
		}
	})
	return g, err
}

// readGuards reads the source guards, by port.
func (c *Conn) readGuards() (map[string]*GuardTable, error) {
	all := map[string]*GuardTable{}
	list := func(typ uint16, reset func(g *GuardTable), handle func(g *GuardTable, b []byte)) error {
		err := c.Dump(netdevMessage(typ, 0), func() {
			for _, g := range all {
				reset(g)
			}
		}, func(b []byte) {
			if len(b) < netlink.NetfilterSize {
				return
			}
			// The first attribute is the table name in every type of message.
			port, ok := strings.CutPrefix(
				netlink.Text(netlink.Attribute(b[netlink.NetfilterSize:], unix.NFTA_TABLE_NAME)),
				guardPrefix)
			if !ok {
				return
			}
			if all[port] == nil {
				all[port] = &GuardTable{dropped: map[datapath.SpoofKind]uint64{}}
			}
			handle(all[port], b[netlink.NetfilterSize:])
		})
		if err != nil {
			return fmt.Errorf("failed to list source guards: %w", err)
		}
		return nil
	}

	if err := list(unix.NFT_MSG_GETTABLE, func(*GuardTable) {}, func(*GuardTable, []byte) {}); err != nil {
		return all, err
	}
	if err := list(unix.NFT_MSG_GETCHAIN, (*GuardTable).resetChain, (*GuardTable).addChain); err != nil {
		return all, err
	}
	return all, list(unix.NFT_MSG_GETRULE, (*GuardTable).resetRules, (*GuardTable).addRule)
}

func (g *GuardTable) resetChain() { g.device = "" }

func (g *GuardTable) resetRules() {
	g.comments, g.copied = nil, false
	clear(g.dropped)
}

func (g *GuardTable) addChain(b []byte) {
	if ch := parseChain(b); ch.name == guardChain && ch.hook.priority == 0 {
		g.device = ch.hook.device
	}
}

func (g *GuardTable) addRule(b []byte) {
	comment := commentOf(b)
	g.comments = append(g.comments, comment)
	g.copied = g.copied || !isOriginal(b)
	kind := datapath.SpoofKind(comment[strings.LastIndexByte(comment, ' ')+1:])
	if kind == "" {
		return
	}

	for _, e := range netlink.Attributes(netlink.Attribute(b, unix.NFTA_RULE_EXPRESSIONS)) {
		if netlink.Text(netlink.Attribute(e, unix.NFTA_EXPR_NAME)) == "counter" {
			g.dropped[kind] += be64(netlink.Attribute(netlink.Attribute(e, unix.NFTA_EXPR_DATA), unix.NFTA_COUNTER_PACKETS))
		}
	}
}
