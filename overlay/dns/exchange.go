package dns

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"time"
)

const (
	attemptTimeout    = 1500 * time.Millisecond // for one server; stub resolvers wait five seconds
	lastServerTimeout = 4 * time.Second         // as long as Docker waits
	maxReply          = 4096                    // largest UDP reply, in bytes
)

// Dial connects to a server. The network is "udp" or "tcp".
type Dial func(ctx context.Context, network string, server netip.AddrPort) (net.Conn, error)

// dialFromHost is a Dial for the process's own network namespace.
func dialFromHost(ctx context.Context, network string, server netip.AddrPort) (net.Conn, error) {
	var d net.Dialer
	return d.DialContext(ctx, network, server.String())
}

// exchange sends a query over UDP, and again over TCP if the reply is truncated. It uses a random
// ID, so the caller must restore the ID in the reply.
func exchange(ctx context.Context, dial Dial, server netip.AddrPort, raw []byte) ([]byte, error) {
	return exchangeWithin(ctx, attemptTimeout, dial, server, raw)
}

// exchangeWithin is like exchange, with another timeout for each protocol.
func exchangeWithin(
	ctx context.Context, timeout time.Duration, dial Dial, server netip.AddrPort, raw []byte,
) ([]byte, error) {
	raw = bytes.Clone(raw)
	if _, err := rand.Read(raw[:2]); err != nil {
		return nil, err
	}

	reply, err := withConn(ctx, timeout, dial, "udp", server, func(c net.Conn) ([]byte, error) {
		// Repeat the query on the same socket, where a slow reply to an earlier copy still arrives.
		for left := timeout; left > attemptTimeout; left -= attemptTimeout {
			_ = c.SetReadDeadline(time.Now().Add(attemptTimeout))
			if reply, err := exchangeUDP(c, raw); !errors.Is(err, os.ErrDeadlineExceeded) {
				return reply, err
			}
		}
		_ = c.SetReadDeadline(time.Time{})
		return exchangeUDP(c, raw)
	})
	if err != nil || !isTruncated(reply) {
		return reply, err
	}

	fullReply, err := withConn(ctx, timeout, dial, "tcp", server, func(c net.Conn) ([]byte, error) {
		return exchangeTCP(c, raw)
	})
	if err != nil {
		return reply, nil // a truncated reply is better than none
	}
	return fullReply, nil
}

// exchangeUDP sends a query, and returns the first datagram that is a reply to it.
func exchangeUDP(c net.Conn, raw []byte) ([]byte, error) {
	if _, err := c.Write(raw); err != nil {
		return nil, err
	}

	buf := make([]byte, maxReply)
	for {
		n, err := c.Read(buf)
		if err != nil {
			return nil, err
		}
		if !isReplyTo(buf[:n], raw) {
			continue
		}
		if n == len(buf) {
			buf[2] |= flagTruncated // the reply may not have fit
		}
		return buf[:n], nil
	}
}

func exchangeTCP(c net.Conn, raw []byte) ([]byte, error) {
	if _, err := c.Write(withLengthPrefix(raw)); err != nil {
		return nil, err
	}

	var length [2]byte
	if _, err := io.ReadFull(c, length[:]); err != nil {
		return nil, err
	}
	reply := make([]byte, binary.BigEndian.Uint16(length[:]))
	if _, err := io.ReadFull(c, reply); err != nil {
		return nil, err
	}

	if !isReplyTo(reply, raw) {
		return nil, errors.New("the reply does not match the query")
	}
	return reply, nil
}

// withConn calls do with a new connection to the server, which is closed after the timeout at
// the latest.
func withConn(
	ctx context.Context, timeout time.Duration, dial Dial, network string, server netip.AddrPort,
	do func(net.Conn) ([]byte, error),
) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	c, err := dial(ctx, network, server)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	stop := context.AfterFunc(ctx, func() { c.Close() })
	defer stop()

	reply, err := do(c)
	if err != nil && ctx.Err() != nil {
		err = ctx.Err() // the reason that the connection was closed
	}
	return reply, err
}
