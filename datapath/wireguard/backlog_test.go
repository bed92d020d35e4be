package wireguard

import (
	"testing"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
)

// The test models a device that always has packets, and wireguard-go's queue.
func TestBacklog(t *testing.T) {
	for name, c := range map[string]struct {
		queued    int // batches queued before one is sent
		dropFirst bool
		leastMean int // minimum mean batch size
	}{
		"the socket keeps up": {4, false, conn.IdealBatchSize},
		"a packet is dropped": {4, true, conn.IdealBatchSize / 2},
		"the socket is slow":  {device.QueueOutboundSize, false, 1},
	} {
		const batches = 10_000
		var b backlog
		var queue [][][]byte
		read, left := 0, 0
		for range batches {
			batch := make([][]byte, min(conn.IdealBatchSize, b.room()))
			batch[0] = make([]byte, 16)
			b.read(batch)
			if queue, read = append(queue, batch), read+len(batch); len(queue) > c.queued {
				if left > 0 || !c.dropFirst {
					b.sent(queue[0])
				}
				queue, left = queue[1:], left+len(queue[0])
			}
			if read-left > 2*maxBacklog+device.QueueOutboundSize {
				t.Fatalf("%s: %d packets are queued", name, read-left)
			}
		}
		if read/batches < c.leastMean {
			t.Errorf("%s: %d packets in a batch, want %d", name, read/batches, c.leastMean)
		}
	}
}
