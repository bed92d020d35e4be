package wireguard

import (
	"sync/atomic"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
)

const (
	maxBacklog = 2048 // packets that are read in batches while an earlier one is not sent
	// Batches after which a packet can't be in the queue any more: it was dropped.
	droppedAfter = 2 * device.QueueOutboundSize
)

// backlog bounds what waits between the link and the socket. The library's queue counts batches,
// and gives each packet 64 KiB: a workload that sends more than the underlay carries would fill it
// with 8 GiB. So one packet at a time is watched, and batches end when too many are behind it.
type backlog struct {
	watched          atomic.Pointer[byte] // its buffer; nil when it was sent
	packets, batches int                  // read since, by the one goroutine that reads
}

// room is how many packets the next batch may have, at least 1.
func (b *backlog) room() int {
	if b.watched.Load() == nil {
		return maxBacklog
	}
	return max(1, maxBacklog-b.packets)
}

func (b *backlog) read(bufs [][]byte) {
	if b.watched.Load() == nil || b.batches > droppedAfter {
		b.watched.Store(&bufs[0][0])
		b.packets, b.batches = 0, 0
	}
	b.packets += len(bufs)
	b.batches++
}

// sent takes what was read and encrypted in place. Any goroutine may call it.
func (b *backlog) sent(bufs [][]byte) { b.watched.CompareAndSwap(&bufs[0][0], nil) }

// watchedBind is a socket that tells the backlog what it sends.
type watchedBind struct {
	conn.Bind
	backlog *backlog
}

func (w watchedBind) Send(bufs [][]byte, to conn.Endpoint) error {
	if len(bufs) > 0 {
		w.backlog.sent(bufs)
	}
	return w.Bind.Send(bufs, to)
}
