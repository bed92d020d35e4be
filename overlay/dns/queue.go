package dns

import (
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	sampleEvery      = 16                   // queries between checks of the receive queue
	backlogThreshold = 5 * time.Millisecond // how long the queue may stay non-empty
)

// queue detects a backlog in a socket's receive queue.
type queue struct {
	conn          syscall.RawConn // nil if the socket cannot be inspected
	reads         int
	drops         uint32    // the kernel's counter at the last check
	lastRead      time.Time // when the last query was read
	nonEmptySince time.Time // when the queue became non-empty; zero if it is empty
}

func newQueue(c PacketConn) *queue {
	q := &queue{}
	if s, ok := c.(syscall.Conn); ok {
		q.conn, _ = s.SyscallConn()
	}
	q.takeLost() // an inherited socket has the drops of earlier daemons
	return q
}

// backlogged reports whether the queue has been non-empty for longer than backlogThreshold. Call it
// for each query that is read.
func (q *queue) backlogged(now time.Time) bool {
	if now.Sub(q.lastRead) > backlogThreshold && q.conn != nil && q.isEmpty() {
		q.nonEmptySince = time.Time{} // the socket was idle, rather than the reader short of CPU time
	}
	q.lastRead = now

	q.reads++
	if q.reads%sampleEvery == 0 && q.conn != nil {
		if q.isEmpty() {
			q.nonEmptySince = time.Time{}
		} else if q.nonEmptySince.IsZero() {
			q.nonEmptySince = now
		}
	}
	return !q.nonEmptySince.IsZero() && now.Sub(q.nonEmptySince) > backlogThreshold
}

func (q *queue) isEmpty() bool {
	nextSize := 0 // of the next datagram
	_ = q.conn.Control(func(fd uintptr) {
		nextSize, _ = unix.IoctlGetInt(int(fd), unix.TIOCINQ)
	})
	return nextSize == 0
}

// takeLost returns the number of datagrams that the kernel has dropped since the last check. Like
// backlogged, it checks only once in sampleEvery reads.
func (q *queue) takeLost() (lost uint32) {
	if q.reads%sampleEvery != 0 || q.conn == nil {
		return 0
	}

	var info [unix.SK_MEMINFO_VARS]uint32
	size := uint32(unsafe.Sizeof(info))
	drops := q.drops
	_ = q.conn.Control(func(fd uintptr) {
		_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, fd, unix.SOL_SOCKET, unix.SO_MEMINFO,
			uintptr(unsafe.Pointer(&info)), uintptr(unsafe.Pointer(&size)), 0)
		if errno == 0 {
			drops = info[unix.SK_MEMINFO_DROPS]
		}
	})

	lost, q.drops = drops-q.drops, drops
	return lost
}
