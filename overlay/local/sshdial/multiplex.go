package sshdial

import (
	"bufio"
	"context"
	"io"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/yamux"

	"github.com/heddle-net/heddle/overlay"
)

// An HTTP client cancels a request by closing its connection. A command that does so regularly, like the dashboard
// while a node is down, would log in again each time, and a firewall's rate limit would lock the user out. Such a
// command therefore opens its connections as streams of one SSH connection.

// multiplexGreeting is the Greeting of a remote end that also accepts yamux.
const multiplexGreeting = "multiplexed, " + Greeting

func sessionConfig() *yamux.Config {
	config := yamux.DefaultConfig()
	config.LogOutput, config.ConnectionWriteTimeout = io.Discard, 30*time.Second
	return config
}

// Multiplexer opens connections to a host's daemon through one SSH connection, which it replaces if it is lost.
type Multiplexer struct {
	Host Host

	mu      sync.Mutex
	session *yamux.Session
}

// Dial connects to the daemon.
func (m *Multiplexer) Dial(ctx context.Context) (net.Conn, error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.session == nil || m.session.IsClosed() {
		ssh, err := m.Host.Dial(ctx, false)
		if err != nil {
			return nil, err
		}
		if !ssh.(*conn).canMultiplex {
			ssh.Close()
			return nil, overlay.TooOld("heddle on " + m.Host.String())
		}
		m.session, _ = yamux.Client(ssh, sessionConfig()) // fails only for an invalid configuration
	}

	stream, err := m.session.Open()
	if err != nil {
		return nil, overlay.Errorf(overlay.Unavailable, "the connection to %s was closed: %w", m.Host, err)
	}
	return stream, nil
}

// Close ends ssh.
func (m *Multiplexer) Close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.session != nil {
		m.session.Close()
	}
}

// Proxy greets the client and connects it to the daemon: through first, or for a Multiplexer, through a connection
// from dial for each stream. All of them must be Unix sockets.
func (r *Remote) Proxy(ctx context.Context, first net.Conn, dial func() (net.Conn, error)) error {
	defer first.Close()
	if err := r.say(multiplexGreeting); err != nil {
		return err
	}

	// The client may stay silent, and the daemon may close the connection meanwhile.
	in := bufio.NewReader(r.In)
	isMultiplexed := make(chan bool, 1)
	go func() {
		const yamuxVersion = 0 // an HTTP request begins with a letter
		if start, err := in.Peek(1); err == nil && start[0] == yamuxVersion {
			isMultiplexed <- true
			first.Close()
			return
		}
		sendAll(first, in)
	}()
	err := receiveAll(ctx, r.Out, first)

	select {
	case <-isMultiplexed:
		return serveStreams(ctx, in, r.Out, dial)
	default:
		return err
	}
}

func serveStreams(ctx context.Context, in io.Reader, out io.Writer, dial func() (net.Conn, error)) error {
	stdio := struct {
		io.ReadCloser
		io.Writer
	}{io.NopCloser(in), out}
	config := sessionConfig()
	config.EnableKeepAlive = false // a failed one would wait for the read of stdin
	session, err := yamux.Server(stdio, config)
	if err != nil {
		return err
	}

	for {
		stream, err := session.AcceptStreamWithContext(ctx)
		if err != nil {
			return nil // the client has left
		}
		go func() {
			defer stream.Close()
			if daemon, err := dial(); err == nil {
				defer daemon.Close()
				go sendAll(daemon, stream)
				_ = receiveAll(ctx, stream, daemon)
			}
		}()
	}
}

func sendAll(daemon net.Conn, from io.Reader) {
	_, _ = io.Copy(daemon, from)
	_ = daemon.(*net.UnixConn).CloseWrite()
}

func receiveAll(ctx context.Context, to io.Writer, daemon net.Conn) error {
	stop := context.AfterFunc(ctx, func() { daemon.Close() })
	defer stop()
	_, err := io.Copy(to, daemon)
	return err
}
