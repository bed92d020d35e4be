package dns

import (
	"sync/atomic"
	"time"

	msg "github.com/miekg/dns"

	"github.com/heddle-net/heddle/internal/histogram"
)

// Counts collects query statistics. The zero value is ready to use.
type Counts struct {
	// Search returns the domains that workloads may append to a name. It may be nil.
	Search func() []string
	// FormerNames are those that workloads have had, also before the daemon or the client started.
	FormerNames atomic.Pointer[map[string]bool]

	local, forwarded histogram.Durations
	partial          atomic.Uint64
	unanswered       atomic.Uint64
	dropped          atomic.Uint64
	lookups          lookupLog

	forwards, streams atomic.Int64 // in progress, for the limits of the whole node
}

// Stats holds query latencies and failure counts.
type Stats struct {
	Own, Forwarded histogram.Counts // latencies of local and forwarded queries
	Partial        uint64           // local queries that failed because records were still missing
	Unanswered     uint64           // forwarded queries that no server answered
	Dropped        uint64           // queries and connections above a limit
}

// Stats returns the statistics so far.
func (c *Counts) Stats() Stats {
	return Stats{
		Own:        c.local.Counts(),
		Forwarded:  c.forwarded.Counts(),
		Partial:    c.partial.Load(),
		Unanswered: c.unanswered.Load(),
		Dropped:    c.dropped.Load(),
	}
}

// addLocal records a local reply.
func (c *Counts) addLocal(start time.Time, reply []byte) {
	c.local.Add(time.Since(start))
	if rcodeOf(reply) == msg.RcodeServerFailure {
		c.partial.Add(1)
	}
}

// addForwarded records a forwarded query.
func (c *Counts) addForwarded(start time.Time, err error) {
	c.forwarded.Add(time.Since(start))
	if err != nil {
		c.unanswered.Add(1)
	}
}

func (c *Counts) searchDomains() []string {
	if c.Search == nil {
		return nil
	}
	return c.Search()
}
