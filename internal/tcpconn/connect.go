// Package tcpconn opens TCP connections between nodes, whose path may be slow, lossy or have a small
// MTU.
package tcpconn

import (
	"context"
	"net"
	"time"
)

const (
	// Stagger is the delay before an additional connection attempt starts.
	Stagger = 250 * time.Millisecond
	// MaxAttempts limits the concurrent attempts of one Connect.
	MaxAttempts = 4
)

// Connect opens a TCP connection. The kernel retransmits a lost SYN only after one second, and then
// two, so Connect starts further attempts in parallel and uses the first that succeeds.
func Connect(ctx context.Context, addr string) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // cancels the remaining attempts
	type result struct {
		c   net.Conn
		err error
	}
	results, pending := make(chan result), 0
	try := func() {
		pending++
		go func() { // exits when ctx is done, at the latest
			var d net.Dialer
			c, err := d.DialContext(ctx, "tcp", addr)
			select {
			case results <- result{c, err}:
			case <-ctx.Done():
				if c != nil {
					c.Close()
				}
			}
		}()
	}
	retry := time.NewTicker(Stagger)
	defer retry.Stop()
	for try(); ; {
		select {
		case a := <-results:
			if pending--; a.err == nil || pending == 0 {
				return a.c, a.err
			}
		case <-retry.C:
			if pending < MaxAttempts {
				try()
			}
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}
