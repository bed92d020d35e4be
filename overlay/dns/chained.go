package dns

import (
	"context"
	"encoding/binary"
	"net/netip"

	msg "github.com/miekg/dns"
)

// Chained is an Upstream for a resolver that the workload already had, such as Docker's embedded
// DNS server. It receives all queries that heddle cannot answer.
type Chained struct {
	Addr   netip.AddrPort
	Dial   Dial
	Recent *Recent // may be nil
}

// Forward implements Upstream.
func (c Chained) Forward(ctx context.Context, raw []byte, q *msg.Msg) ([]byte, error) {
	reply, err := c.Recent.reply(raw, func() ([]byte, error) { return exchangeWithin(ctx, forwardTimeout, c.Dial, c.Addr, raw) })
	if err != nil {
		return nil, err
	}
	binary.BigEndian.PutUint16(reply, q.Id)
	return reply, nil
}

// Probe returns nil, because a chained resolver does not forward queries back to heddle.
func (Chained) Probe() func(context.Context) { return nil }

// MarkLoop implements Upstream. It never reports a loop.
func (Chained) MarkLoop(string) (netip.AddrPort, bool) { return netip.AddrPort{}, false }
