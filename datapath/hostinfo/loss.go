//go:build linux

package hostinfo

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
)

const (
	lossProbes   = 64
	lossInterval = 2 * time.Millisecond // a burst could overflow a short queue
)

// Loss is the result of a series of echo requests.
type Loss struct{ Lost, Sent int }

// MeasureLoss sends echo requests from a namespace, and waits until all are answered or ctx is done.
// Requests after the last answered one are not counted, because their replies may only be late.
func (h *Host) MeasureLoss(ctx context.Context, ns datapath.NS, from, to netip.Addr) (loss Loss, _ error) {
	var c *net.IPConn
	err := h.resolver.Do(ns, func() (err error) {
		c, err = dialEcho(from, to)
		return err
	})
	if err != nil {
		return loss, fmt.Errorf("failed to open a socket for echo requests from %s to %s: %w", from, to, err)
	}
	defer c.Close()

	id := randomID()
	var sender sync.WaitGroup
	defer sender.Wait()
	sender.Go(func() {
		for sequence := range uint16(lossProbes) {
			_, _ = c.Write(checksummedEcho(to, id, sequence, pingSize))
			time.Sleep(lossInterval)
		}
	})

	answered := map[int]bool{}
	exchange(ctx, c, func() {}, func(reply []byte) (done bool) {
		if len(reply) < icmpSize || reply[0] != familyOf(to).echoReply || echoID(reply) != id {
			return false
		}
		if sequence := int(binary.BigEndian.Uint16(reply[echoSequenceAt:])); sequence < lossProbes {
			answered[sequence] = true
			loss.Sent = max(loss.Sent, sequence+1)
		}
		return len(answered) == lossProbes
	})
	loss.Lost = loss.Sent - len(answered)
	return loss, nil
}
