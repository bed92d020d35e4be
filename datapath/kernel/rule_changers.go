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

// changers are the programs that have changed heddle's rules. Of those who change links, addresses
// or routes the kernel tells no name.
type changers struct {
	tables *nft.Tables

	mu   sync.Mutex
	seen map[string]time.Time // by name
	port uint32               // of who is changing rules, until all is told of it
}

// changeAge is how long a change is taken for the cause of what is wrong then.
const changeAge = 5 * time.Second

// TakeChangers are the names of programs that have changed heddle's rules a moment ago, since the
// last call. Any goroutine may call it.
func (c *changers) TakeChangers() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.seen, func(_ string, at time.Time) bool { return time.Since(at) > changeAge })
	names := slices.Sorted(maps.Keys(c.seen))
	clear(c.seen)
	return names
}

// note takes in what a notification about rules tells. Those of a transaction come one after the
// other, and the last one names the program that has made it.
func (c *changers) note(m syscall.NetlinkMessage) {
	c.mu.Lock()
	defer c.mu.Unlock()
	port := m.Header.Pid
	switch {
	case nft.IsOurs(nft.TableOf(m)) && !c.tables.Did(port):
		c.port = port
	case nft.GenerationOf(m) != 0:
		if port == c.port && port != 0 {
			name := netlink.Attribute(m.Data[netlink.NetfilterSize:], unix.NFTA_GEN_PROC_NAME)
			c.seen[netlink.Text(name)] = time.Now()
		}
		c.port = 0
	}
}
