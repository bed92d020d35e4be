package dns

import (
	"sync/atomic"
	"time"

	msg "github.com/miekg/dns"

	"github.com/heddle-net/heddle/internal/histogram"
)

// Counts are of workloads' questions. The zero value has none.
type Counts struct {
	own, others histogram.Durations
	partial     atomic.Uint64
	unanswered  atomic.Uint64
	dropped     atomic.Uint64
}

// Questions are how long answers took, and which questions got none.
type Questions struct {
	Own, Others histogram.Counts // from the table of names, and from others' servers
	Partial     uint64           // of Own: it is not yet known whether there is such a name
	Unanswered  uint64           // of Others: no server replied
	Dropped     uint64           // above what a workload may ask
}

// Questions are those so far.
func (c *Counts) Questions() Questions {
	return Questions{
		Own: c.own.Counts(), Others: c.others.Counts(), Partial: c.partial.Load(),
		Unanswered: c.unanswered.Load(), Dropped: c.dropped.Load(),
	}
}

// answered notes a reply from the table.
func (c *Counts) answered(begun time.Time, reply []byte) {
	c.own.Add(time.Since(begun))
	if reply[3]&0xf == msg.RcodeServerFailure {
		c.partial.Add(1)
	}
}

// asked notes that others were asked.
func (c *Counts) asked(begun time.Time, err error) {
	c.others.Add(time.Since(begun))
	if err != nil {
		c.unanswered.Add(1)
	}
}
