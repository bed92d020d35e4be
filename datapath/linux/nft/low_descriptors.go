package nft

import (
	"errors"
	"fmt"
	"sync"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// The library for nf_tables waits for answers by pselect(2), which has room for descriptors
// below 1024 alone: it panics with a higher one. A node with hundreds of namespaces open has
// all of those in use, so that some low ones are kept for these sockets.
const (
	selectable = 1024 // FD_SETSIZE
	lowKept    = 32
)

// lowDescriptors is descriptors that stand ready. It is safe for concurrent use.
type lowDescriptors struct {
	own portIDs // of the connections made: what is done by them is heddle's own

	mu  sync.Mutex
	fds []int
}

// reserve takes low descriptors that are free.
func (l *lowDescriptors) reserve() {
	for len(l.fds) < lowKept {
		fd, err := unix.Open("/dev/null", unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			return
		}
		if fd >= selectable {
			unix.Close(fd)
			return
		}
		l.fds = append(l.fds, fd)
	}
}

// dial opens nf_tables of the calling thread's namespace. Another goroutine may be quicker to
// take the descriptor that is given free for it; then the next one is.
func (l *lowDescriptors) dial() (*nftables.Conn, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.reserve()
	for {
		last := len(l.fds) - 1
		if last >= 0 {
			unix.Close(l.fds[last])
			l.fds = l.fds[:last]
		}
		c, err := nftables.New(nftables.AsLasting(), nftables.WithSockOptions(mustBeLow,
			l.noteSocket))
		if !errors.Is(err, errHigh) || last < 0 {
			return c, err
		}
	}
}

// noteSocket remembers a connection's netlink address, and lets it send large transactions.
func (l *lowDescriptors) noteSocket(c *netlink.Conn) error {
	l.own.add(c.PID())
	return c.SetWriteBuffer(transactionMost)
}

// closeConn closes a connection, and keeps its descriptor.
func (l *lowDescriptors) closeConn(c *nftables.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c.CloseLasting()
	l.reserve()
}

func (l *lowDescriptors) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, fd := range l.fds {
		unix.Close(fd)
	}
	l.fds = nil
}

var errHigh = fmt.Errorf("no descriptor below %d is free", selectable)

// mustBeLow closes a connection that the library could not use.
func mustBeLow(c *netlink.Conn) error {
	raw, err := c.SyscallConn()
	high := false
	if err == nil {
		err = raw.Control(func(fd uintptr) { high = fd >= selectable })
	}
	if err == nil && high {
		err = errHigh
	}
	if err != nil {
		c.Close()
	}
	return err
}

// portIDs are the netlink addresses of heddle's own sockets to nf_tables: those that stay open,
// and the newest of the others.
type portIDs struct {
	mu   sync.Mutex
	open map[uint32]bool
	ids  [256]uint32
	next int
}

func (p *portIDs) keep(id uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.open == nil {
		p.open = map[uint32]bool{}
	}
	p.open[id] = true
}

func (p *portIDs) forget(id uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.open, id)
}

func (p *portIDs) add(id uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ids[p.next%len(p.ids)] = id
	p.next++
}

func (p *portIDs) has(id uint32) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.open[id] {
		return true
	}
	for _, own := range p.ids {
		if own == id && id != 0 {
			return true
		}
	}
	return false
}
