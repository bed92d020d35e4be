package nft

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// Conn is a netfilter netlink socket in one namespace, for nftables and conntrack. It is not safe
// for concurrent use.
type Conn struct {
	*netlink.Conn
	ownPorts *portIDs
	sever    *severHook
	id       uint32
	// guards caches the source guards as of generation guardsGeneration. It is nil before the first read.
	guards           map[string]*GuardTable
	guardsGeneration uint32

	// written holds the tables that the kernel is known to implement, and installed their nftables
	// tables as they were last written or read.
	written   map[datapath.TableKind]datapath.Table
	installed map[tableID]*table
	altered   map[tableID]bool // another process has changed the table since then

	// flowsMatch holds the published ports that all flows are known to match, or nil.
	flowsMatch *datapath.PublishedPorts
	// egressFlowsMatch is the same for egress IPs.
	egressFlowsMatch *datapath.EgressIPs
	// inheritedWeights is the result of keptWeights, or nil if no backend was ever kept.
	inheritedWeights map[portBackend]int
	// inParts lets transact split what exceeds the send buffer, at the price of atomicity.
	inParts bool
}

// Open opens a connection in a namespace. Changes made through it are recognized as heddle's own.
func (t *Tables) Open(ns *os.File) (*Conn, error) {
	c := &Conn{
		ownPorts:  &t.ownPorts,
		sever:     &t.sever,
		written:   map[datapath.TableKind]datapath.Table{},
		installed: map[tableID]*table{},
		altered:   map[tableID]bool{},
	}

	err := netns.Visit(ns, func() (err error) {
		c.Conn, err = netlink.Dial(unix.NETLINK_NETFILTER)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("failed to connect to nftables: %w", err)
	}

	if c.id, err = c.PortID(); err != nil {
		c.Conn.Close()
		return nil, fmt.Errorf("failed to connect to nftables: %w", err)
	}
	c.ownPorts.opened(c.id)
	return c, nil
}

// openAt opens a connection in ns. The caller must close it.
func (t *Tables) openAt(ns datapath.NS) (*Conn, error) {
	f, err := t.namespaces.Open(ns)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return t.Open(f)
}

// Close closes the connection. It may be called more than once.
func (c *Conn) Close() {
	if c.FD() >= 0 {
		c.Conn.Close()
		c.ownPorts.closed(c.id)
	}
}

// netdevMessage starts a message about the netdev family.
func netdevMessage(typ, flags uint16) *netlink.Message {
	return netlink.Request(unix.NFNL_SUBSYS_NFTABLES<<8|typ, flags,
		netlink.Netfilter(unix.NFPROTO_NETDEV, 0))
}

// transact applies the messages atomically, unless c.inParts is set.
func (c *Conn) transact(messages ...*netlink.Message) error {
	if len(messages) == 0 {
		return nil
	}

	err := c.transactAt(0, messages...)
	if !c.inParts || !isTooLarge(err) || len(messages) == 1 {
		return err
	}

	half := len(messages) / 2
	if err := c.transact(messages[:half]...); err != nil {
		return err
	}
	return c.transact(messages[half:]...)
}

// isTooLarge reports whether a transaction was not sent because it exceeds the send buffer.
func isTooLarge(err error) bool { return errors.Is(err, unix.EMSGSIZE) }

// transactAt is like transact, but fails with ERESTART unless the ruleset is at the given
// generation. A generation of 0 matches any.
func (c *Conn) transactAt(generation uint32, messages ...*netlink.Message) error {
	batch := encodeBatch(generation, messages)
	err := c.Send(batch)
	if isTooLarge(err) { // a transaction must fit in one datagram
		growSendBuffer(c.FD(), len(batch))
		err = c.Send(batch)
	}

	if isTooLarge(err) {
		return datapath.Errorf(datapath.Unsupported,
			"an nftables transaction of %d bytes exceeds the socket buffer of a user namespace: %w; outside the container, run `sysctl -w net.core.wmem_max=%[1]d`", len(batch), err)
	}
	if err != nil {
		return fmt.Errorf("failed to send the nftables transaction: %w", err)
	}
	return c.Outcome()
}

// encodeBatch returns the datagram of a transaction. Only the last message asks for an acknowledgment.
func encodeBatch(generation uint32, messages []*netlink.Message) []byte {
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
	return netlink.Request(unix.NFNL_MSG_BATCH_END, 0, head).AppendTo(b, 0, 0)
}

// growSendBuffer makes room for a datagram of size bytes. A failure shows in the next send. Tests
// replace it, because the limit is one setting for the whole machine.
var growSendBuffer = func(fd, size int) {
	if unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, size) != nil {
		// In a user namespace, the size is limited to net.core.wmem_max.
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF, size)
	}
}
