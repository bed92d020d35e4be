package nft

import (
	"slices"
	"sync"
)

// portIDs are the netlink port IDs of heddle's own nftables connections. It is safe for concurrent
// use.
type portIDs struct {
	mu   sync.Mutex
	open map[uint32]int // a count, because sockets in different namespaces can share an ID
	// recent holds the latest short-lived connections, whose notifications may be read after they
	// are closed.
	recent [256]uint32
	next   int
}

func (p *portIDs) opened(id uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.open == nil {
		p.open = map[uint32]int{}
	}
	p.open[id]++
}

func (p *portIDs) closed(id uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.open[id]--; p.open[id] <= 0 {
		delete(p.open, id)
	}
}

// remember makes has report id for some time after its connection is closed.
func (p *portIDs) remember(id uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.recent[p.next] = id
	p.next = (p.next + 1) % len(p.recent)
}

func (p *portIDs) has(id uint32) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.open[id] > 0 || id != 0 && slices.Contains(p.recent[:], id)
}
