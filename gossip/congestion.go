package gossip

import (
	"sync"
	"time"
)

const (
	maxTimedPackets  = 1024
	maxResponseTime  = 2 * time.Second
	responseHalfLife = 10 * time.Second
)

// congestion measures how long peers take to respond to pings, probes and comparisons, including
// the time that the packets wait to be processed on both nodes. If all nodes are busy, as after a
// restart of a large cluster, retries at fixed intervals add more work than the nodes can finish.
// The zero value is ready to use.
type congestion struct {
	mu           sync.Mutex
	packets      [maxTimedPackets]timedPacket // the latest ones, by ID
	mean         time.Duration                // moving average
	lastResponse time.Time
}

type timedPacket struct {
	id   uint64
	sent time.Time
}

// noteSent records that a packet is being sent for the first and only time.
func (c *congestion) noteSent(id uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.packets[id%maxTimedPackets] = timedPacket{id: id, sent: time.Now()}
}

// noteResponse records a response, even if its sender is no longer waiting for it.
func (c *congestion) noteResponse(id uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	packet := c.packets[id%maxTimedPackets]
	if packet.id != id || packet.sent.IsZero() {
		return
	}

	sample := min(time.Since(packet.sent), maxResponseTime)
	c.mean = (7*c.current() + sample) / 8
	c.lastResponse = time.Now()
}

// current returns the mean, which fades while there are no responses. The caller must hold mu.
func (c *congestion) current() time.Duration {
	halvings := time.Since(c.lastResponse) / responseHalfLife
	return c.mean >> halvings
}

// stretch returns d, or twice the recent response time if that is longer.
func (c *congestion) stretch(d time.Duration) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return max(d, 2*c.current())
}

// patience returns how much longer than usual a probe waits, because responses take longer than the
// distance explains. A probe that gives up on a busy node leads to handshakes and relays, which keep it busy.
func (n *Node) patience() time.Duration {
	queueing := max(0, n.backlog.retryAfter(0)-2*n.trips.Longest())
	return 4 * queueing
}
