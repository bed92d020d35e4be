package wireguard

import (
	"sync/atomic"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
)

const (
	maxBacklog = 2048 // packets that may be read in batches while an earlier one is unsent
	// droppedAfter is the number of batches after which an unsent packet must have been dropped.
	droppedAfter = 2 * device.QueueOutboundSize
)

// backlog limits the packets queued between the TUN device and the socket. wireguard-go's queue
// counts batches and allocates 64 KiB per packet, so a workload that sends faster than the underlay
// could fill it with 8 GiB. backlog tracks one packet at a time, and stops batching when too many
// are queued behind it.
type backlog struct {
	watched          atomic.Pointer[byte] // the tracked packet's buffer; nil once it is sent
	packets, batches int                  // read since then; used only by the reading goroutine
}

// room returns the maximum size of the next batch, at least 1.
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

// sent records that a batch, encrypted in place, was sent. It is safe for concurrent use.
func (b *backlog) sent(bufs [][]byte) { b.watched.CompareAndSwap(&bufs[0][0], nil) }

// watchedBind is a conn.Bind that reports sent batches to a backlog.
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
