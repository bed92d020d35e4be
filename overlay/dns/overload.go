package dns

import (
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// limit names a limit in the log.
type limit string

const (
	limitRate     limit = "queries per second"
	limitForwards limit = "forwarded queries in flight"
	limitStreams  limit = "TCP connections"
	limitBuffer   limit = "socket buffer"
)

const warningInterval = time.Minute // for each workload and limit

// warnings limits the rate of log messages about exceeded limits.
type warnings struct {
	mu     sync.Mutex
	since  time.Time
	logged map[warning]bool
}

type warning struct {
	subject string
	limit   limit
}

// isFirst reports whether a warning is the first of its kind in the current interval.
func (w *warnings) isFirst(kind warning, now time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()

	if now.Sub(w.since) >= warningInterval {
		w.since, w.logged = now, map[warning]bool{}
	}
	first := !w.logged[kind]
	w.logged[kind] = true
	return first
}

// exceeded counts and logs a query or connection that is above a limit.
func (s *Server) exceeded(client *zone.Client, l limit, now time.Time) {
	s.counts.dropped.Add(1)

	workload := client.Endpoints[0].Workload
	lasting.WarnIf(s.warnings.isFirst(warning{workload, l}, now), s.log, 0,
		"a workload's DNS queries exceed a limit and fail; check it for a loop, and the upstream resolvers for delays",
		"workload", workload, "limit", l)
}

// overflowed counts and logs the queries that the kernel dropped from a full socket. It does not record
// their senders, so the log names a workload whose queries are in the socket.
func (s *Server) overflowed(queued *zone.Client, lost uint32, now time.Time) {
	s.counts.dropped.Add(uint64(lost))

	lasting.WarnIf(s.warnings.isFirst(warning{limit: limitBuffer}, now), s.log, 0,
		"DNS queries were lost because they arrived faster than the daemon could read them; check the host's load",
		"workload", queued.Endpoints[0].Workload, "limit", limitBuffer, "lost", lost)
}
