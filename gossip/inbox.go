package gossip

import (
	"bytes"
	"context"
	"sync/atomic"
)

const (
	inboxSize  = 4096     // packets
	inboxBytes = 16 << 20 // total size of the queued packets
)

// inbox queues received packets until they are processed.
type inbox struct {
	packets     chan []byte
	queuedBytes atomic.Int64
}

func newInbox() *inbox { return &inbox{packets: make(chan []byte, inboxSize)} }

// put queues a copy of the packet and reports whether there was room.
func (i *inbox) put(packet []byte) bool {
	if i.queuedBytes.Add(int64(len(packet))) <= inboxBytes {
		select {
		case i.packets <- bytes.Clone(packet):
			return true
		default:
		}
	}
	i.queuedBytes.Add(-int64(len(packet)))
	return false
}

// next waits for the next packet. It reports false if ctx is done.
func (i *inbox) next(ctx context.Context) (b []byte, ok bool) {
	select {
	case <-ctx.Done():
		return nil, false
	case b := <-i.packets:
		i.queuedBytes.Add(-int64(len(b)))
		return b, true
	}
}
