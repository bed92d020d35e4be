package nft

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// readTable reads a table, which may be missing. Of its rules, it reads only the comments.
func (c *Conn) readTable(id tableID) (*table, error) {
	t := newTable(id)
	attrs, err := c.lookUp(id.message(unix.NFT_MSG_GETTABLE, 0))
	if err != nil {
		return nil, explainUnsupported(fmt.Errorf("failed to look up table %s: %w", id.name, err))
	}
	if attrs == nil {
		return t, nil
	}
	t.exists = true
	t.dormant = netlink.BE32(netlink.Attribute(attrs, unix.NFTA_TABLE_FLAGS))&unix.NFT_TABLE_F_DORMANT != 0

	for _, read := range []func(*table) error{c.readChains, c.readSets, c.readObjects} {
		// ENOENT means that a part has just been deleted, so the result matches no table anyway.
		if err := ignoreNotFound(read(t)); err != nil {
			return nil, fmt.Errorf("failed to read table %s: %w", id.name, err)
		}
	}
	t.foreign = isForeign(t)
	return t, nil
}

// isForeign reports whether a table has nothing that heddle wrote. A table without rules is heddle's own
// after `nft flush table`, except for the VTEP allowlist, whose sets would still have their mark.
func isForeign(t *table) bool {
	for _, set := range t.named {
		if set.comment == allowlistComment {
			return false
		}
	}
	comments := t.comments()
	isOwn := func(comment string) bool { return strings.HasPrefix(comment, ownerMark) }
	if len(comments) == 0 {
		return t.tableID == allowlistTable
	}
	return !slices.ContainsFunc(comments, isOwn)
}

func (c *Conn) readChains(t *table) error {
	chains, err := c.list(t.tableID, t.message(unix.NFT_MSG_GETCHAIN, 0))
	if err != nil {
		return err
	}
	for _, attrs := range chains {
		t.chains = append(t.chains, parseChain(attrs))
	}

	rules, err := c.list(t.tableID, t.message(unix.NFT_MSG_GETRULE, 0))
	for _, attrs := range rules {
		if ch := t.chain(netlink.Text(netlink.Attribute(attrs, unix.NFTA_RULE_CHAIN))); ch != nil {
			ch.comments = append(ch.comments, commentOf(attrs))
			t.copied = t.copied || !isOriginal(attrs)
			t.hasOriginal = t.hasOriginal || isOriginal(attrs)
		}
	}
	return err
}

func parseChain(attrs []byte) chain {
	ch := chain{name: netlink.Text(netlink.Attribute(attrs, unix.NFTA_CHAIN_NAME))}
	at := netlink.Attribute(attrs, unix.NFTA_CHAIN_HOOK)
	if at == nil {
		return ch
	}

	ch.hook = hook{
		kind:     nftables.ChainType(netlink.Text(netlink.Attribute(attrs, unix.NFTA_CHAIN_TYPE))),
		number:   nftables.ChainHook(netlink.BE32(netlink.Attribute(at, unix.NFTA_HOOK_HOOKNUM))),
		priority: nftables.ChainPriority(netlink.BE32(netlink.Attribute(at, unix.NFTA_HOOK_PRIORITY))),
		device:   netlink.Text(netlink.Attribute(at, unix.NFTA_HOOK_DEV)),
		drops:    netlink.BE32(netlink.Attribute(attrs, unix.NFTA_CHAIN_POLICY)) == uint32(nftables.ChainPolicyDrop),
	}
	return ch
}

// commentOf returns the comment in a rule's attributes.
func commentOf(rule []byte) string {
	comment, _ := userdata.GetString(netlink.Attribute(rule, unix.NFTA_RULE_USERDATA), userdata.TypeComment)
	return comment
}

// readSets reads the named sets, and their elements unless those expire.
func (c *Conn) readSets(t *table) error {
	sets, err := c.list(t.tableID, t.message(unix.NFT_MSG_GETSET, 0))
	if err != nil {
		return err
	}

	for _, attrs := range sets {
		name, typ := netlink.Text(netlink.Attribute(attrs, unix.NFTA_SET_NAME)), parseSet(attrs)
		if typ.flags&unix.NFT_SET_ANONYMOUS != 0 {
			continue // it cannot be changed without its rule
		}
		t.named[name] = typ
		if typ.flags&unix.NFT_SET_TIMEOUT == 0 {
			if err := c.readElements(t, name); err != nil {
				return err
			}
		}
	}
	return nil
}

func parseSet(attrs []byte) namedSet {
	number := func(typ uint16) uint32 { return netlink.BE32(netlink.Attribute(attrs, typ)) }
	s := namedSet{
		flags:   number(unix.NFTA_SET_FLAGS) &^ unix.NFT_SET_MAP,
		timeout: time.Duration(be64(netlink.Attribute(attrs, unix.NFTA_SET_TIMEOUT))) * time.Millisecond,
		size:    netlink.BE32(netlink.Attribute(netlink.Attribute(attrs, unix.NFTA_SET_DESC), unix.NFTA_SET_DESC_SIZE)),
	}
	hints := netlink.Attribute(attrs, unix.NFTA_SET_USERDATA)
	s.comment, _ = userdata.GetString(hints, userdata.NFTNL_UDATA_SET_COMMENT)

	s.key.SetNFTMagic(number(unix.NFTA_SET_KEY_TYPE))
	s.key.Bytes = number(unix.NFTA_SET_KEY_LEN)
	if data := number(unix.NFTA_SET_DATA_TYPE); data == dataVerdict {
		s.data = nftables.TypeVerdict
	} else {
		s.data.SetNFTMagic(data)
	}
	return s
}

func (c *Conn) readElements(t *table, set string) error {
	elements, err := c.listElements(t.tableID, set)

	// Even the last attempt of a listing may have an element twice.
	isInterval := t.named[set].flags&unix.NFT_SET_INTERVAL != 0
	var intervals []namedElement
	for _, attrs := range elements {
		e := parseElement(set, attrs)
		if isInterval {
			intervals = append(intervals, e)
		} else {
			t.groups[set+e.key] = newGroup(e)
		}
	}
	if len(intervals) > 0 {
		t.groups[set] = newGroup(intervals...)
	}
	return err
}

func parseElement(set string, attrs []byte) namedElement {
	data := netlink.Attribute(attrs, unix.NFTA_SET_ELEM_DATA)
	e := namedElement{
		set:  set,
		key:  string(keyOf(attrs)),
		data: string(netlink.Attribute(data, unix.NFTA_DATA_VALUE)),
		end:  netlink.BE32(netlink.Attribute(attrs, unix.NFTA_SET_ELEM_FLAGS))&unix.NFT_SET_ELEM_INTERVAL_END != 0,
	}

	verdict := netlink.Attribute(data, unix.NFTA_DATA_VERDICT)
	if netlink.BE32(netlink.Attribute(verdict, unix.NFTA_VERDICT_CODE)) == verdictGoto {
		e.chain = netlink.Text(netlink.Attribute(verdict, unix.NFTA_VERDICT_CHAIN))
	}
	return e
}

// keyOf returns the key in an element's attributes.
func keyOf(element []byte) []byte {
	return netlink.Attribute(netlink.Attribute(element, unix.NFTA_SET_ELEM_KEY), unix.NFTA_DATA_VALUE)
}

// packetsOf returns the packet counter in an element's attributes.
func packetsOf(element []byte) uint64 {
	counter := netlink.Attribute(netlink.Attribute(element, unix.NFTA_SET_ELEM_EXPR), unix.NFTA_EXPR_DATA)
	return be64(netlink.Attribute(counter, unix.NFTA_COUNTER_PACKETS))
}

func (c *Conn) readObjects(t *table) error {
	objects, err := c.list(t.tableID, t.message(unix.NFT_MSG_GETOBJ, 0))
	for _, attrs := range objects {
		o := object{
			kind: netlink.BE32(netlink.Attribute(attrs, unix.NFTA_OBJ_TYPE)),
			name: netlink.Text(netlink.Attribute(attrs, unix.NFTA_OBJ_NAME)),
		}
		if o.isCounter() {
			o.packets = be64(netlink.Attribute(netlink.Attribute(attrs, unix.NFTA_OBJ_DATA), unix.NFTA_COUNTER_PACKETS))
		}
		t.objects = append(t.objects, o)
	}
	return err
}

// counters returns the packet counts of a table's named counters, which are none if it is missing.
func (c *Conn) counters(id tableID) (map[string]uint64, error) {
	t := newTable(id)
	if err := ignoreNotFound(c.readObjects(t)); err != nil {
		return nil, explainUnsupported(fmt.Errorf("failed to list the counters of table %s: %w", id.name, err))
	}

	packets := map[string]uint64{}
	for _, o := range t.objects {
		packets[o.name] = o.packets
	}
	return packets, nil
}

// lookUp sends a request for one object, and returns its attributes, or nil if it does not exist.
func (c *Conn) lookUp(request *netlink.Message) (attrs []byte, err error) {
	err = c.Get(request, func(b []byte) {
		if len(b) > netlink.NetfilterSize {
			attrs = b[netlink.NetfilterSize:]
		}
	})
	if errors.Is(err, unix.ENOENT) {
		return nil, nil
	}
	return attrs, err
}

// list sends a dump request, and returns the attributes of each reply that is about a table.
func (c *Conn) list(id tableID, request *netlink.Message) (all [][]byte, err error) {
	err = c.Dump(request, func() { all = nil }, func(b []byte) {
		if len(b) <= netlink.NetfilterSize {
			return
		}
		if attrs := b[netlink.NetfilterSize:]; netlink.Text(netlink.Attribute(attrs, unix.NFTA_TABLE_NAME)) == id.name {
			all = append(all, attrs)
		}
	})
	return all, err
}

// listElements returns the attributes of each element of a named set.
func (c *Conn) listElements(id tableID, set string) ([][]byte, error) {
	return listUntilDistinct(func() ([][]byte, error) { return c.dumpElements(id, set) })
}

// maxListings bounds the attempts for a set that packets keep changing.
const maxListings = 5

// listUntilDistinct repeats a listing that has an element twice. The kernel resizes a set in the
// background, which reorders it without marking the dump as interrupted. Each part of a dump resumes at a
// position, so a repeated element may have taken the place of another.
func listUntilDistinct(list func() ([][]byte, error)) (elements [][]byte, err error) {
	for range maxListings {
		if elements, err = list(); err != nil || !hasRepeatedElement(elements) {
			break
		}
	}
	return elements, err
}

func hasRepeatedElement(elements [][]byte) bool {
	type identity struct {
		key   string
		flags uint32 // one interval may end where the next begins
	}
	seen := make(map[identity]bool, len(elements))
	for _, attrs := range elements {
		seen[identity{string(keyOf(attrs)), netlink.BE32(netlink.Attribute(attrs, unix.NFTA_SET_ELEM_FLAGS))}] = true
	}
	return len(seen) < len(elements)
}

func (c *Conn) dumpElements(id tableID, set string) (all [][]byte, err error) {
	parts, err := c.list(id, id.message(unix.NFT_MSG_GETSETELEM, 0).Str(unix.NFTA_SET_ELEM_LIST_SET, set))
	for _, part := range parts {
		for _, attrs := range netlink.Attributes(netlink.Attribute(part, unix.NFTA_SET_ELEM_LIST_ELEMENTS)) {
			all = append(all, attrs)
		}
	}
	return all, err
}

// be64 returns the value of a big-endian attribute, or 0 if it is too short.
func be64(b []byte) uint64 {
	if len(b) < 8 {
		return 0
	}
	return binary.BigEndian.Uint64(b)
}
