package kernel

import (
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/nft"
)

// changers records the processes that changed heddle's nftables rules. The kernel does not name the
// process that changes a link, an address or a route.
type changers struct {
	tables *nft.Tables

	mu   sync.Mutex
	seen map[string]time.Time // by process name
	port uint32               // netlink port ID of the transaction being reported
}

// changeAge is how long a change is considered a possible cause of drift.
const changeAge = 5 * time.Second

// TakeChangers returns the names of the processes that recently changed heddle's rules, and forgets
// them. It is safe for concurrent use.
func (c *changers) TakeChangers() []string {
	c.mu.Lock()
	defer c.mu.Unlock()

	maps.DeleteFunc(c.seen, func(_ string, at time.Time) bool { return time.Since(at) > changeAge })
	names := slices.Sorted(maps.Keys(c.seen))
	clear(c.seen)
	return names
}

// note records an nftables notification. The notifications of a transaction are consecutive, and
// the last one names the process.
func (c *changers) note(m syscall.NetlinkMessage) {
	c.mu.Lock()
	defer c.mu.Unlock()

	port := m.Header.Pid
	switch {
	case nft.IsOurs(nft.TableOf(m)) && !c.tables.IsOwnPortID(port):
		c.port = port
	case nft.GenerationOf(m) != 0:
		if port == c.port && port != 0 {
			name := netlink.Attribute(m.Data[netlink.NetfilterSize:], unix.NFTA_GEN_PROC_NAME)
			c.seen[netlink.Text(name)] = time.Now()
		}
		c.port = 0
	}
}
