package nft

import (
	"fmt"
	"os"

	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// Conn is a socket to nf_tables, and to connection tracking, of one namespace, that stays open.
// Source guards and balancers are written and read by it, and flows ended: the nf_tables library
// can't keep one for each of many namespaces (see lowDescriptors), asks for an answer to each rule,
// and takes all expressions of all rules apart to read one comment. One caller at a time.
type Conn struct {
	*netlink.Conn
	own *portIDs
	id  uint32
	// source guards as they were at a generation, nil before the first
	known   map[string]*GuardTable
	knownAt uint32
	// the published ports that all flows fit; nil where that is not known
	fitting *datapath.PublishedPorts
}

// Open opens the socket of an open namespace. What is done by it is heddle's own.
func (t *Tables) Open(ns *os.File) (*Conn, error) {
	c := &Conn{own: &t.low.own}
	err := netns.Visit(ns, func() (err error) {
		c.Conn, err = netlink.Dial(unix.NETLINK_NETFILTER)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("open nf_tables: %w", err)
	}
	if c.id, err = c.PortID(); err != nil {
		c.Conn.Close()
		return nil, fmt.Errorf("open nf_tables: %w", err)
	}
	c.own.keep(c.id)
	return c, nil
}

// openAt opens a socket for one look at a namespace.
func (t *Tables) openAt(ns datapath.NS) (*Conn, error) {
	f, err := t.places.Open(ns)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return t.Open(f)
}

func (c *Conn) Close() {
	c.Conn.Close()
	c.own.forget(c.id)
}

// netdev starts a message to nf_tables about the family that sees what enters a device.
func netdev(typ, flags uint16) *netlink.Message {
	return netlink.Request(unix.NFNL_SUBSYS_NFTABLES<<8|typ, flags,
		netlink.Netfilter(unix.NFPROTO_NETDEV, 0))
}

// addRule adds what a rule does, and its comment.
func addRule(m *netlink.Message, family byte, exprs []expr.Any, comment string) (err error) {
	m.Nest(unix.NFTA_RULE_EXPRESSIONS|unix.NLA_F_NESTED, func() {
		for _, e := range exprs {
			b, merr := expr.Marshal(family, e)
			if merr != nil {
				err = merr
			}
			m.Bytes(unix.NFTA_LIST_ELEM|unix.NLA_F_NESTED, b)
		}
	})
	m.Bytes(unix.NFTA_RULE_USERDATA, userdata.AppendString(nil, userdata.TypeComment, comment))
	return err
}

// transact has nf_tables do all of the messages or none.
func (c *Conn) transact(messages ...*netlink.Message) error { return c.transactAt(0, messages...) }

// transactAt does none where the namespace's rules are not of the generation, unless that is 0.
func (c *Conn) transactAt(generation uint32, messages ...*netlink.Message) error {
	head := netlink.Netfilter(unix.AF_UNSPEC, unix.NFNL_SUBSYS_NFTABLES)
	begin := netlink.Request(unix.NFNL_MSG_BATCH_BEGIN, 0, head)
	if generation != 0 {
		begin.BE32(unix.NFNL_BATCH_GENID, generation)
	}
	b := begin.AppendTo(nil, 0, 0)
	for i, m := range messages {
		flags := uint16(0)
		if i == len(messages)-1 {
			flags = unix.NLM_F_ACK
		}
		b = m.AppendTo(b, flags, 0)
	}
	b = netlink.Request(unix.NFNL_MSG_BATCH_END, 0, head).AppendTo(b, 0, 0)
	if err := c.Send(b); err != nil {
		return fmt.Errorf("send to nf_tables: %w", err)
	}
	return c.Outcome()
}
