package rpc

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"time"
)

// Serve serves connections from l until ctx is done, then gives requests a moment to finish. l must
// be a control port listener, whose connections are authenticated.
func Serve(ctx context.Context, l net.Listener, h *Handler, log *slog.Logger) error {
	srv := &http.Server{
		Handler:           h,
		ReadHeaderTimeout: 5 * time.Second,
		IdleTimeout:       5 * time.Minute,
		MaxHeaderBytes:    16 << 10,
		ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelDebug),
		ConnContext:       h.withPeer,
	}
	return serve(ctx, l, srv, h)
}

// ServeJoin serves joining nodes, with one request per connection.
func ServeJoin(ctx context.Context, l net.Listener, h *Handler, log *slog.Logger) error {
	srv := &http.Server{
		Handler:        h,
		ReadTimeout:    10 * time.Second,
		WriteTimeout:   20 * time.Second,
		MaxHeaderBytes: 16 << 10,
		ErrorLog:       slog.NewLogLogger(log.Handler(), slog.LevelDebug),
		ConnContext: func(ctx context.Context, _ net.Conn) context.Context {
			return context.WithValue(ctx, peerKey{}, peer{})
		},
	}
	srv.SetKeepAlivesEnabled(false)
	return serve(ctx, l, srv, h)
}

func serve(ctx context.Context, l net.Listener, srv *http.Server, h *Handler) error {
	done := make(chan error, 1)
	go func() { done <- srv.Serve(l) }()
	select {
	case err := <-done:
		srv.Close()
		if errors.Is(err, net.ErrClosed) { // the port was closed, or another handler took over
			return nil
		}
		return fmt.Errorf("failed to serve the manager API: %w", err)
	case <-ctx.Done():
	}

	h.endStreams()
	shutdownCtx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if srv.Shutdown(shutdownCtx) != nil {
		srv.Close()
	}
	<-done
	return nil
}

// endStreams ends watch streams, so that their clients move to another manager.
func (h *Handler) endStreams() { h.endOnce.Do(func() { close(h.streamsEnded) }) }

// withPeer stores a connection's authenticated peer in the context of its requests.
func (h *Handler) withPeer(ctx context.Context, conn net.Conn) context.Context {
	p := peer{}
	if tlsConn, ok := conn.(interface{ ConnectionState() tls.ConnectionState }); ok {
		if subject, err := h.Credentials.PeerSubject(tlsConn.ConnectionState()); err == nil {
			p = peer{Subject: subject, authenticated: true}
		}
	}
	return context.WithValue(ctx, peerKey{}, p)
}
