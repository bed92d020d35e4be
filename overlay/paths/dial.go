package paths

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"syscall"
	"time"

	"github.com/heddle-net/heddle/internal/tcpconn"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
	"github.com/heddle-net/heddle/overlay/paths/relay"
)

// Two nodes that have just chosen a relay may still be connecting to it.
const (
	relayWait  = 2 * time.Second
	relayRetry = 60 * time.Millisecond
)

// Dial opens an unauthenticated stream to a node's control port: at its address if there is one, and
// otherwise by a detour. at is used for a node without a record. The stream is closed if the node's
// address changes.
func (p *Paths) Dial(ctx context.Context, id overlay.NodeID, at netip.AddrPort) (net.Conn, error) {
	return p.dialControl(ctx, id, at, true)
}

// DialDirect is like Dial, but never takes a detour.
func (p *Paths) DialDirect(ctx context.Context, id overlay.NodeID, at netip.AddrPort) (net.Conn, error) {
	return p.dialControl(ctx, id, at, false)
}

func (p *Paths) dialControl(ctx context.Context, id overlay.NodeID, at netip.AddrPort, mayDetour bool) (net.Conn, error) {
	if !p.attached.Load() || id == p.cfg.Self {
		return p.cfg.Control.Connect(ctx, at)
	}

	conn, epoch, err := p.follow(ctx, id, func(ctx context.Context, route pair.Pair, _ bool) (net.Conn, error) {
		if !route.HasAddress() && mayDetour {
			return p.awaitDetour(ctx, route)
		}

		to := at
		if _, hasRecord := p.gossip.Published(id); hasRecord || route.Addr.IsValid() || route.ControlPort != 0 {
			to = route.ControlAddr()
		}
		if overlay.IsRelayedAddr(to.Addr()) {
			return nil, ErrNoDetour
		}

		conn, err := p.cfg.Control.Connect(ctx, to)
		if err != nil {
			return nil, ClassifyConnect(err)
		}
		return conn, nil
	})
	if err != nil {
		return nil, err
	}
	return tcpconn.CloseWith(epoch, conn), nil
}

// awaitDetour opens a stream to a peer's control port. It retries if the pair has chosen its own relay.
func (p *Paths) awaitDetour(ctx context.Context, route pair.Pair) (net.Conn, error) {
	for end := time.Now().Add(relayWait); ; {
		conn, err := p.dialDetour(ctx, route.Peer.Node, relay.Control)
		if err == nil || !route.Unreached || time.Now().After(end) {
			return conn, err
		}

		select {
		case <-time.After(relayRetry):
		case <-ctx.Done():
			return nil, err
		}
	}
}

// Dialer opens a stream by a route.
type Dialer func(ctx context.Context, route pair.Pair, isRetry bool) (net.Conn, error)

// Follow calls dial, and again whenever the peer's address changes before it has succeeded. A failure
// has the route checked.
func (p *Paths) Follow(ctx context.Context, id overlay.NodeID, dial Dialer) (net.Conn, error) {
	conn, _, err := p.follow(ctx, id, dial)
	return conn, err
}

// follow also returns the epoch of the connection's address.
func (p *Paths) follow(ctx context.Context, id overlay.NodeID, dial Dialer) (net.Conn, context.Context, error) {
	for isRetry := false; ; isRetry = true {
		epoch := p.epochOf(id)
		route := p.Pair(id)
		attempt, cancel := context.WithCancel(ctx)
		stop := context.AfterFunc(epoch, cancel)
		conn, err := dial(attempt, route, isRetry)
		stop()
		cancel()

		if err != nil && epoch.Err() != nil && ctx.Err() == nil {
			continue
		}
		isSimplyDown := route.HasOneRoute() && !p.gossip.IsMember(id)
		if err == nil || errors.Is(err, context.Canceled) || !route.HasAddress() || isSimplyDown {
			return conn, epoch, err
		}
		switch ResultOf(err) {
		case pair.Silent, pair.Foreign:
			p.Observe(id, pair.NoConnection)
		case pair.Refused:
			p.Observe(id, pair.NoReply)
		}
		return conn, epoch, err
	}
}

// epoch lasts as long as a peer's address stays the same. Connections to the old one would hang until
// their timeouts.
type epoch struct {
	ctx context.Context
	end context.CancelFunc
}

func (p *Paths) epochOf(id overlay.NodeID) context.Context {
	p.mu.Lock()
	defer p.mu.Unlock()
	e, ok := p.epochs[id]
	if !ok {
		e.ctx, e.end = context.WithCancel(context.Background())
		p.epochs[id] = e
	}
	return e.ctx
}

// endEpoch closes the connections to a peer. The caller must hold mu.
func (p *Paths) endEpoch(id overlay.NodeID) {
	if e, ok := p.epochs[id]; ok {
		e.end()
		delete(p.epochs, id)
	}
}

// noPathError is a connection attempt to which the other host did not respond. Its kernel completes
// or refuses a TCP handshake even if the daemon is overloaded or restarting.
type noPathError struct{ error }

func (e noPathError) Unwrap() error { return e.error }

// ClassifyConnect marks the error of a failed TCP handshake for ResultOf.
func ClassifyConnect(err error) error {
	if errors.Is(err, syscall.ECONNREFUSED) {
		return err
	}
	return noPathError{err}
}

// ResultOf classifies the outcome of opening a stream.
func ResultOf(err error) pair.Result {
	_, isNoPath := errors.AsType[noPathError](err)
	_, isOtherIdentity := errors.AsType[*overlay.Error](err)
	switch {
	case err == nil:
		return pair.Proven
	case isNoPath:
		return pair.Silent
	case isOtherIdentity:
		return pair.Foreign
	case errors.Is(err, context.DeadlineExceeded):
		return pair.Busy
	}
	return pair.Refused
}
