// Package nft reads and writes heddle's nftables tables. The file for each table shows it as nft(8)
// would print it.
//
// All requests use a Conn. Most tables are encoded by github.com/google/nftables and written as a
// whole (see table). Those that are numerous or change often, such as source guards and balancers,
// use the library only for expressions, because it requests a reply to every rule and decodes every
// expression to read one comment.
package nft

import (
	"fmt"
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
	places netns.Places
	mu     sync.Mutex     // guards host
	host   *nftables.Conn // nil until needed, and after an error
	low    lowDescriptors
}

// NewTables prepares access. Some descriptors are kept from then on.
func NewTables(places netns.Places) *Tables {
	t := &Tables{places: places}
	t.low.reserve() // before others take them
	return t
}

// Close closes the host's connection. It leaves the tables in place.
func (t *Tables) Close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.host != nil {
		t.low.closeConn(t.host)
		t.host = nil
	}
	t.low.close()
}

// In calls fn with a connection in the namespace ns, or in the host's if ns is nil. The host's
// connection is reused, except after an error, when it may hold unsent requests or unread replies.
func (t *Tables) In(ns *os.File, fn func(*nftables.Conn) error) error {
	if ns != nil {
		c, err := t.dial(ns)
		if err != nil {
			return err
		}
		defer t.low.closeConn(c)
		return fn(c)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.host == nil {
		f, err := t.places.Open(datapath.NS{})
		if err != nil {
			return err
		}
		defer f.Close()
		if t.host, err = t.dial(f); err != nil {
			return err
		}
	}
	err := fn(t.host)
	if err != nil {
		t.low.closeConn(t.host)
		t.host = nil
	}
	return err
}

func (t *Tables) dial(ns *os.File) (c *nftables.Conn, err error) {
	err = netns.Do(ns, func() (err error) {
		c, err = t.low.dial()
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("failed to connect to nftables: %w", err)
	}
	return c, nil
}

// IsOurs reports whether a table name is one of heddle's.
func IsOurs(table string) bool { return strings.HasPrefix(table, tableName) }

// IsOwnPortID reports whether a netlink port ID belongs to one of heddle's connections, and so
// whether heddle made the change that a notification describes.
func (t *Tables) Did(portID uint32) bool { return t.low.own.has(portID) }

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
