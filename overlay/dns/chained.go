package dns

import (
	"context"
	"encoding/binary"
	"errors"
	"net/netip"

	msg "github.com/miekg/dns"
)

// Chained is an Upstream for a resolver that the workload already had, such as Docker's embedded
// DNS server. It receives all queries that heddle cannot answer.
type Chained struct {
	Addr netip.AddrPort
	Dial Dial
}

// The chained resolver gets several attempts, because it may be waiting for its own upstream.
const chainedAttempts = 3 // in total, about as long as a stub resolver waits

// Forward implements Upstream.
func (c Chained) Forward(ctx context.Context, raw []byte, q *msg.Msg) ([]byte, error) {
	var errs error
	for range chainedAttempts {
		reply, err := exchange(ctx, c.Dial, c.Addr, raw)
		if err == nil {
			binary.BigEndian.PutUint16(reply, q.Id)
			return reply, nil
		}
		errs = errors.Join(errs, err)
	}
	return nil, errs
}

// Probe returns nil, because a chained resolver does not forward queries back to heddle.
func (Chained) Probe() func(context.Context) { return nil }

// MarkLoop implements Upstream. It never reports a loop.
func (Chained) MarkLoop(string) (netip.AddrPort, bool) { return netip.AddrPort{}, false }
