// Package nft reads and writes heddle's nftables tables. The file for each table shows it as nft(8)
// would print it.
//
// All requests use a Conn. Most tables are encoded by github.com/google/nftables and written as a
// whole (see table). Those that are numerous or change often, such as source guards, balancers and
// published ports, use the library only for expressions, because it requests a reply to every rule
// and decodes every expression to read one comment.
package nft

import (
	"os"
	"strings"
	"sync"
	"syscall"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// Tables manages this node's tables. Methods that take a namespace as an *os.File, with nil for the
// host's, must be called from one goroutine. The others are safe for concurrent use.
type Tables struct {
	namespaces netns.Resolver
	ownPorts   portIDs

	mu   sync.Mutex // guards host
	host *Conn      // nil until needed, and after an error
}

// NewTables returns a Tables. Connections are opened on first use.
func NewTables(namespaces netns.Resolver) *Tables { return &Tables{namespaces: namespaces} }

// Close closes the host's connection. It leaves the tables in place.
func (t *Tables) Close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closeHost()
}

// closeHost closes the host's connection, if it is open. t.mu must be held.
func (t *Tables) closeHost() {
	if t.host != nil {
		t.ownPorts.remember(t.host.id)
		t.host.Close()
		t.host = nil
	}
}

// In calls fn with a connection in the namespace ns, or in the host's if ns is nil. The connection
// is valid only until fn returns. It does not report the handles of rules that fn adds.
func (t *Tables) In(ns *os.File, fn func(*nftables.Conn) error) error {
	if ns != nil {
		c, err := t.Open(ns)
		if err != nil {
			return err
		}
		defer c.Close()
		defer t.ownPorts.remember(c.id)
		return c.withLibrary(fn)
	}
	return t.onHost(func(c *Conn) error { return c.withLibrary(fn) })
}

// onHost calls fn with the host's connection, which is valid only until fn returns.
func (t *Tables) onHost(fn func(*Conn) error) (err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.host == nil {
		if t.host, err = t.openAt(datapath.NS{}); err != nil {
			return err
		}
	}
	if err = fn(t.host); err != nil {
		t.closeHost() // it may have unread replies
	}
	return err
}

// IsOurs reports whether a table name is one of heddle's.
func IsOurs(table string) bool { return strings.HasPrefix(table, tableName) }

// IsBalancer reports whether a table name is that of a Balancer.
func IsBalancer(table string) bool { return table == balancerTable }

// IsOwnPortID reports whether a netlink port ID belongs to one of heddle's connections, and so
// whether heddle made the change that a notification describes.
func (t *Tables) IsOwnPortID(portID uint32) bool { return t.ownPorts.has(portID) }

// TableOf returns the name of the table that a notification is about, or "".
func TableOf(m syscall.NetlinkMessage) string {
	if m.Header.Type&0xff == unix.NFT_MSG_NEWGEN || len(m.Data) < netlink.NetfilterSize {
		return ""
	}
	return netlink.Text(netlink.Attribute(m.Data[netlink.NetfilterSize:], unix.NFTA_TABLE_NAME))
}

// GenerationOf returns the generation that a notification announces, or 0 if it is of another type.
func GenerationOf(m syscall.NetlinkMessage) uint32 {
	if m.Header.Type != unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_NEWGEN ||
		len(m.Data) < netlink.NetfilterSize {
		return 0
	}
	return netlink.BE32(netlink.Attribute(m.Data[netlink.NetfilterSize:], unix.NFTA_GEN_ID))
}
