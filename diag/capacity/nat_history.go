package capacity

import (
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
)

// natMemory is how long a failure stays recent at least, from when it is first read.
const natMemory = 10 * time.Minute

// NATFailures are the packets that NAT has dropped in one namespace recently.
type NATFailures struct {
	NS      datapath.NS
	Packets uint64
	Within  time.Duration
}

// NATHistory tells recent failures from old ones, which the kernel's counters never forget. It learns only
// from the readings that it is given, so an idle daemon does not poll. It is safe for concurrent use.
type NATHistory struct {
	mu           sync.Mutex
	older, newer natReading
}

type natReading struct {
	at     time.Time
	failed map[datapath.NS]uint64
}

// Observe records a reading, and returns the recent failures. The first reading is only a baseline.
func (h *NATHistory) Observe(now time.Time, tables []Conntrack) (recent []NATFailures) {
	current := natReading{at: now, failed: map[datapath.NS]uint64{}}
	for _, t := range tables {
		current.failed[t.NS] = t.InsertFailed
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	if h.newer.failed == nil {
		h.older, h.newer = current, current
	} else if now.Sub(h.newer.at) >= natMemory {
		h.older, h.newer = h.newer, current
	}

	for _, t := range tables {
		packets := t.InsertFailed
		if before := h.older.failed[t.NS]; before <= packets { // otherwise the namespace was recreated
			packets -= before
		}
		if packets > 0 {
			recent = append(recent, NATFailures{NS: t.NS, Packets: packets, Within: now.Sub(h.older.at)})
		}
	}
	return recent
}
