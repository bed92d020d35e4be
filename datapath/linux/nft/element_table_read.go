package nft

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// installedDigest returns the digest of an elementTable, or of the table that an earlier release
// wrote in its place. It returns "" if the table does not exist, and datapath.Altered if another
// process has changed its rules or elements. In both cases the next write replaces the table.
func (c *Conn) installedDigest(name string) (string, error) { return c.digestOf(table{name: name}) }

func (c *Conn) digestOf(t table) (digest string, err error) {
	digest, err = c.readDigest(t)
	if cached := c.installed[t.name]; cached != nil && cached.digest != digest {
		delete(c.installed, t.name)
	}
	return digest, err
}

func (c *Conn) readDigest(t table) (string, error) {
	dormant := false
	if err := c.Get(t.message(unix.NFT_MSG_GETTABLE, 0), func(b []byte) {
		dormant = len(b) > netlink.NetfilterSize &&
			netlink.BE32(netlink.Attribute(b[netlink.NetfilterSize:], unix.NFTA_TABLE_FLAGS))&unix.NFT_TABLE_F_DORMANT != 0
	}); err != nil {
		if errors.Is(err, unix.ENOENT) {
			return "", nil
		}
		return "", explainUnsupported(fmt.Errorf("failed to look up table %s: %w", t.name, err))
	}
	if dormant {
		return datapath.Altered, nil
	}
	rules, err := c.list(t, t.message(unix.NFT_MSG_GETRULE, 0))
	if err != nil {
		return "", fmt.Errorf("failed to list the rules of table %s: %w", t.name, err)
	}
	var layout, digest string
	var checksum uint64
	for i, r := range rules {
		comment, _ := userdata.GetString(netlink.Attribute(r, unix.NFTA_RULE_USERDATA),
			userdata.TypeComment)
		var l string
		var total, chain, rule int
		// Only the comment in the state chain has the last two fields.
		if n, _ := fmt.Sscanf(comment, "heddle entrance %s of %d %d.%d %s %x", &l, &total, &chain,
			&rule, &digest, &checksum); n < 4 || i > 0 && l != layout || total != len(rules) {
			return datapath.Altered, nil
		}
		layout = l
	}
	if layout != elementLayout { // earlier releases have the digest in every comment
		return cmp.Or(layout, datapath.Altered), nil
	}
	sum, err := c.elementChecksum(t)
	switch {
	case err != nil && !errors.Is(err, unix.ENOENT): // ENOENT: a set has just been deleted
		return "", fmt.Errorf("failed to list the sets of table %s: %w", t.name, err)
	case err != nil || sum != checksum || digest == "":
		return datapath.Altered, nil
	}
	return digest, nil
}

// elementChecksum returns the checksum of the elements in a table's named sets.
func (c *Conn) elementChecksum(t table) (sum uint64, err error) {
	err = c.eachNamedSet(t, func(_ string, _ uint32, elements map[namedElement]bool) {
		for e := range elements {
			sum += e.checksum()
		}
	})
	return sum, err
}

// eachNamedSet calls fn for each of a table's named sets. It omits elements that expire.
func (c *Conn) eachNamedSet(t table, fn func(name string, flags uint32, elements map[namedElement]bool)) error {
	sets, err := c.list(t, t.message(unix.NFT_MSG_GETSET, 0))
	if err != nil {
		return err
	}
	for _, s := range sets {
		flags := netlink.BE32(netlink.Attribute(s, unix.NFTA_SET_FLAGS))
		if flags&unix.NFT_SET_ANONYMOUS != 0 {
			continue // it cannot be changed without its rule
		}
		name := netlink.Text(netlink.Attribute(s, unix.NFTA_SET_NAME))
		if flags&unix.NFT_SET_TIMEOUT != 0 {
			fn(name, flags, nil)
			continue
		}
		parts, err := c.list(t,
			t.message(unix.NFT_MSG_GETSETELEM, 0).Str(unix.NFTA_SET_ELEM_LIST_SET, name))
		if err != nil {
			return err
		}
		// The kernel may list an element twice while it resizes a set.
		seen := map[namedElement]bool{}
		for _, part := range parts {
			for _, b := range netlink.Attributes(
				netlink.Attribute(part, unix.NFTA_SET_ELEM_LIST_ELEMENTS)) {
				seen[parseNamedElement(name, b)] = true
			}
		}
		fn(name, flags, seen)
	}
	return nil
}

func parseNamedElement(set string, b []byte) namedElement {
	key, data := netlink.Attribute(b, unix.NFTA_SET_ELEM_KEY),
		netlink.Attribute(b, unix.NFTA_SET_ELEM_DATA)
	e := namedElement{
		set: set, key: string(netlink.Attribute(key, unix.NFTA_DATA_VALUE)),
		data: string(netlink.Attribute(data, unix.NFTA_DATA_VALUE)),
	}
	verdict := netlink.Attribute(data, unix.NFTA_DATA_VERDICT)
	if netlink.BE32(netlink.Attribute(verdict, unix.NFTA_VERDICT_CODE)) == verdictGoto {
		e.chain = netlink.Text(netlink.Attribute(verdict, unix.NFTA_VERDICT_CHAIN))
	}
	return e
}

// list sends a dump request, and returns the attributes of each reply that is about t.
func (c *Conn) list(t table, request *netlink.Message) (all [][]byte, err error) {
	err = c.Dump(request, func() { all = nil }, func(b []byte) {
		if len(b) > netlink.NetfilterSize && netlink.Text(
			netlink.Attribute(b[netlink.NetfilterSize:], unix.NFTA_TABLE_NAME)) == t.name {
			all = append(all, b[netlink.NetfilterSize:])
		}
	})
	return all, err
}
