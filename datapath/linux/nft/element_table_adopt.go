package nft

import (
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// adopt reads the table that an earlier run of the daemon installed in t's place, so that install
// updates it and its dynamic sets survive. It does nothing if that table is missing or altered. The
// groups of t must be single elements or whole interval sets.
func (c *Conn) adopt(t *elementTable) error {
	digest, err := c.readDigest(t.table)
	if err != nil || digest == "" || digest == datapath.Altered {
		return err
	}
	prev := newElementTable(t.name, digest)
	prev.bridge, prev.counters = t.bridge, t.counters
	chains, err := c.list(t.table, t.message(unix.NFT_MSG_GETCHAIN, 0))
	if err != nil {
		return fmt.Errorf("failed to list the chains of table %s: %w", t.name, err)
	}
	for _, b := range chains {
		prev.chains = append(prev.chains, chain{name: netlink.Text(netlink.Attribute(b, unix.NFTA_CHAIN_NAME))})
	}
	err = c.eachNamedSet(t.table, func(name string, flags uint32, elements map[namedElement]bool) {
		prev.named[name] = namedSet{flags: flags}
		if flags&unix.NFT_SET_INTERVAL == 0 {
			for e := range elements {
				prev.groups[name+e.key] = newGroup(e)
			}
		} else if g := t.groups[name]; g != nil { // its name determines its contents
			prev.groups[name] = g
		}
	})
	if err != nil {
		return fmt.Errorf("failed to list the sets of table %s: %w", t.name, err)
	}
	c.installed[t.name] = prev
	return nil
}

// keepElements adds the elements of prev whose keys t lacks.
func (t *elementTable) keepElements(prev *elementTable) {
	for id, g := range prev.groups {
		if t.groups[id] == nil && t.hasSet(g.elements[0].set) {
			t.groups[id] = g
		}
	}
}
