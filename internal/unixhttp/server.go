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

// ServeWhole answers at a socket until ctx ends, and then cuts off nobody who is being answered: a
// client that repeats what broke off may not say again what it asked for. What still takes longer
// than patience fails.
func ServeWhole(
	ctx context.Context, l net.Listener, h http.Handler, patience time.Duration, log *slog.Logger,
) error {
	life, giveUp := context.WithCancel(context.WithoutCancel(ctx))
	defer giveUp()
	srv := newServer(h, log)
	srv.BaseContext = func(net.Listener) context.Context { return life }
	srv.SetKeepAlivesEnabled(false) // so that no request comes while its connection is being closed
	return serve(ctx, srv, l, func() {
		defer time.AfterFunc(patience, giveUp).Stop()
		shutdown(srv, 2*patience)
	})
}

// Serve answers at a socket until ctx ends. What still takes longer than patience is cut off then.
func Serve(
	ctx context.Context, l net.Listener, h http.Handler, patience time.Duration, log *slog.Logger,
) error {
	srv := newServer(h, log)
	return serve(ctx, srv, l, func() { shutdown(srv, patience) })
}

// serve returns when end has, which it calls when ctx ends, or when the server has failed.
func serve(ctx context.Context, srv *http.Server, l net.Listener, end func()) error {
	ended := make(chan struct{})
	defer context.AfterFunc(ctx, func() { defer close(ended); end() })()
	if err := srv.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	<-ended
	return nil
}

// shutdown waits for what is being answered, for some time.
func shutdown(srv *http.Server, patience time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	if srv.Shutdown(ctx) != nil {
		_ = srv.Close()
	}
}

// newServer answers at a socket of this host. It has no time limits: between a client's connection
// and its request may be many seconds on a host with too much to do, and who may connect is
// trusted. What it logs itself is an error of heddle's, as a handler's panic: the client hears
// nothing but the end of the connection.
func newServer(h http.Handler, log *slog.Logger) *http.Server {
	return &http.Server{
		Handler: h, ConnContext: WithCaller,
		ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelError),
	}
}
