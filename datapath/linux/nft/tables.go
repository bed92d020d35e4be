// Package nft reads and writes heddle's nftables tables. The file for each table shows it as nft(8)
// would print it.
//
// A feature's rules are a function that fills in a table; see features. One writer then compares that
// table with the installed one and writes the difference. Source guards and balancers use the same
// encoder but have their own readers, because they are numerous or change often.
//
// github.com/google/nftables supplies only types and the encoding of expressions. Its socket cannot use
// a descriptor above 1023, and it decodes every expression to read one comment.
package nft

import (
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// Tables opens connections to this node's tables. It is safe for concurrent use.
type Tables struct {
	namespaces netns.Resolver
	ownPorts   portIDs
	sever      severHook

	mu   sync.Mutex // guards host and lastGuards
	host *Conn      // nil until needed, and after an error

	lastGuards *ForwardingGuards // nil without an egress table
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
func IsBalancer(table string) bool { return table == balancerTable.name }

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
