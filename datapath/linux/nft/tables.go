// Package nft writes and reads heddle's tables of nf_tables: each has a file that shows it as
// nft(8) would print it.
//
// Most are written whole, by the nf_tables library (table). What is many, or changes often, goes
// over a socket that stays open (Conn): source guards, and the balancers of workloads.
//
// It is one thing because all tables are made of the same matches, and go over the same sockets.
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

// Tables are those of this node. What is for an open namespace, or with nil for the host's, is for
// one goroutine; the other methods may be called by any.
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

// Close closes what is open. The tables stay.
func (t *Tables) Close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.host != nil {
		t.low.closeConn(t.host)
		t.host = nil
	}
	t.low.close()
}

// In calls fn with a connection of an open namespace, or with nil of the host's, which stays open.
// After an error that one is closed, since it may hold half a conversation.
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
		return nil, fmt.Errorf("open nf_tables: %w", err)
	}
	return c, nil
}

// IsOurs says whether a table of that name is heddle's.
func IsOurs(table string) bool { return strings.HasPrefix(table, tableName) }

// Did says whether a change was heddle's own, by the port ID of who made it.
func (t *Tables) Did(portID uint32) bool { return t.low.own.has(portID) }

// TableOf is the table of which a notification tells, or "": its name comes first, whatever else is
// told.
func TableOf(m syscall.NetlinkMessage) string {
	if m.Header.Type&0xff == unix.NFT_MSG_NEWGEN || len(m.Data) < netlink.NetfilterSize {
		return ""
	}
	return netlink.Text(netlink.Attribute(m.Data[netlink.NetfilterSize:], unix.NFTA_TABLE_NAME))
}

// GenerationOf is the generation that a transaction has made, of which a notification tells; 0 is
// no such one.
func GenerationOf(m syscall.NetlinkMessage) uint32 {
	if m.Header.Type != unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_NEWGEN ||
		len(m.Data) < netlink.NetfilterSize {
		return 0
	}
	return netlink.BE32(netlink.Attribute(m.Data[netlink.NetfilterSize:], unix.NFTA_GEN_ID))
}
