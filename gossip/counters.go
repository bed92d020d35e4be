package gossip

import (
	"context"
	"log/slog"
	"maps"
	"sync"

	"github.com/heddle-net/heddle/overlay"
)

// counters count incoming messages by outcome.
type counters struct {
	log      *slog.Logger
	refusals logLimiter

	mu     sync.Mutex
	counts map[string]uint64
}

func newCounters(log *slog.Logger) *counters {
	return &counters{log: log, counts: map[string]uint64{}}
}

// Counters returns the counts of incoming messages by outcome.
func (c *counters) Counters() map[string]uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.counts)
}

func (c *counters) count(outcome string) { c.add(outcome, 1) }

func (c *counters) add(outcome string, n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counts[outcome] += uint64(n)
}

// refused counts a rejected message by its type and error kind. from is the sender, if known.
// Messages that no build would send are logged as warnings.
func (c *counters) refused(messageType string, from overlay.NodeID, err error) {
	kind := overlay.KindOf(err)
	c.count(messageType + "s refused: " + string(kind))

	level := slog.LevelDebug
	isAbnormal := kind == overlay.Exhausted || kind == overlay.Invalid
	if isAbnormal && c.refusals.allow(messageType+string(from)) {
		level = slog.LevelWarn
	}
	c.log.Log(context.Background(), level, "rejected a gossip message",
		"type", messageType, "from", from, "err", err)
}
