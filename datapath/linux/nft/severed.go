package nft

import (
	"sync/atomic"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
)

// Sever takes over the conntrack entries of open TCP connections whose translation has been removed. It must
// delete them, once it has used them to reset both ends.
type Sever func(datapath.NS, []conntrack.Flow)

type severHook = atomic.Pointer[Sever]

// SeverWith installs sever until the result is called. Without one, the entries are deleted at once.
func (t *Tables) SeverWith(sever Sever) (remove func()) {
	t.sever.Store(&sever)
	return func() { t.sever.CompareAndSwap(&sever, nil) }
}

// severed collects the entries for one call of Sever.
type severed struct {
	sever *Sever
	ns    datapath.NS
	flows []conntrack.Flow
}

func (c *Conn) severedIn(ns datapath.NS) *severed { return &severed{sever: c.sever.Load(), ns: ns} }

// takes reports whether a stale entry is left to Sever.
func (s *severed) takes(f conntrack.Flow) bool {
	if s.sever == nil || !f.ClientMayWait() {
		return false
	}
	s.flows = append(s.flows, f)
	return true
}

func (s *severed) handOver() {
	if len(s.flows) > 0 {
		(*s.sever)(s.ns, s.flows)
	}
}
