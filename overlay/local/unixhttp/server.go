//go:build linux

package unixhttp

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"time"
)

// ServeGracefully serves h until ctx is canceled, and then lets in-flight requests finish, because
// a client that retries a broken request may omit its body. Requests that outlast the grace period
// have their contexts canceled, so that they respond with an error.
func ServeGracefully(
	ctx context.Context, l net.Listener, h http.Handler, grace time.Duration, log *slog.Logger,
) error {
	requestCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()

	srv := newServer(h, log)
	srv.BaseContext = func(net.Listener) context.Context { return requestCtx }
	srv.SetKeepAlivesEnabled(false) // so that no request arrives on a closing connection

	return serve(ctx, srv, l, func() {
		timer := time.AfterFunc(grace, cancel)
		defer timer.Stop()
		shutdown(srv, 2*grace)
	})
}

// Serve serves h until ctx is canceled. It then closes connections that outlast the grace period.
func Serve(
	ctx context.Context, l net.Listener, h http.Handler, grace time.Duration, log *slog.Logger,
) error {
	srv := newServer(h, log)
	return serve(ctx, srv, l, func() { shutdown(srv, grace) })
}

// serve runs srv and calls onCancel when ctx is canceled. It returns once onCancel has returned or
// the server has failed.
func serve(ctx context.Context, srv *http.Server, l net.Listener, onCancel func()) error {
	done := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(done)
		onCancel()
	})
	defer stop()

	if err := srv.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	<-done
	return nil
}

// shutdown waits up to grace for in-flight requests, then closes the server.
func shutdown(srv *http.Server, grace time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), grace)
	defer cancel()
	if err := srv.Shutdown(ctx); err != nil {
		_ = srv.Close()
	}
}

// newServer returns a server for a Unix socket. It has no timeouts, because clients are trusted and
// can be very slow on an overloaded host. The server's own messages, such as handler panics, are
// logged as errors, since the client only sees a closed connection.
func newServer(h http.Handler, log *slog.Logger) *http.Server {
	return &http.Server{
		Handler:     h,
		ConnContext: WithCaller,
		ErrorLog:    slog.NewLogLogger(log.Handler(), slog.LevelError),
	}
}
