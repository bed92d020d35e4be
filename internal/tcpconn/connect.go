// Package tcpconn opens TCP connections between nodes, whose path may be slow, lossy or have a small
// MTU. It makes parallel connection attempts, uses small segments, and measures the round trip.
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

	results := make(chan dialResult)
	go attempt(ctx, addr, results)
	pending := 1

	stagger := time.NewTicker(Stagger)
	defer stagger.Stop()
	for {
		select {
		case r := <-results:
			pending--
			if r.err == nil || pending == 0 {
				return r.conn, r.err
			}
		case <-stagger.C:
			if pending < MaxAttempts {
				go attempt(ctx, addr, results)
				pending++
			}
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

type dialResult struct {
	conn net.Conn
	err  error
}

// attempt dials once and sends the result. If ctx is done first, it discards the connection.
func attempt(ctx context.Context, addr string, results chan<- dialResult) {
	var d net.Dialer
	conn, err := d.DialContext(ctx, "tcp", addr)
	select {
	case results <- dialResult{conn: conn, err: err}:
	case <-ctx.Done():
		if conn != nil {
			conn.Close()
		}
	}
}
