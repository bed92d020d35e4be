package dns

import (
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	sampleEvery      = 16                   // queries between checks of the receive queue
	backlogThreshold = 5 * time.Millisecond // how long the queue may stay non-empty
)

// queue detects a backlog in a socket's receive queue.
type queue struct {
	conn  syscall.RawConn // nil if the socket cannot be inspected
	count int
	last  time.Time // when the last query was read
	since time.Time // when the queue became non-empty; zero if it is empty
}

func newQueue(c PacketConn) *queue {
	q := &queue{}
	if s, ok := c.(syscall.Conn); ok {
		q.conn, _ = s.SyscallConn()
	}
	return q
}

// backlogged reports whether the queue has been non-empty for longer than backlogThreshold. Call it
// for each query that is read.
func (q *queue) backlogged(now time.Time) bool {
	if now.Sub(q.last) > backlogThreshold {
		q.since = time.Time{} // the socket was idle
	}
	q.last = now
	if q.count++; q.count%sampleEvery == 0 && q.conn != nil {
		next := 0 // size of the next datagram
		_ = q.conn.Control(func(fd uintptr) { next, _ = unix.IoctlGetInt(int(fd), unix.TIOCINQ) })
		if next == 0 {
			q.since = time.Time{}
		} else if q.since.IsZero() {
			q.since = now
		}
	}
	return !q.since.IsZero() && now.Sub(q.since) > backlogThreshold
}
