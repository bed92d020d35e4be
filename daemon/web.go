//go:build linux

package daemon

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/heddle-net/heddle/diag/dashboard"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/internal/textfile"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

// Limits for the server on metrics-address, which is exposed to unauthenticated clients.
const (
	webReadTimeout   = 5 * time.Second
	webWriteTimeout  = 30 * time.Second // the dashboard's stream is exempt
	webRetryInterval = 10 * time.Second

	minTokenLength = 20 // characters; long enough not to be guessed
)

// serveMetrics serves metrics on metrics-address, and the dashboard if a token is configured. It
// retries, because the address may be assigned after the daemon starts.
func (d *Daemon) serveMetrics(ctx context.Context, metrics http.Handler) error {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", metrics)
	if d.core.cfg.DashboardTokenFile != "" {
		page, err := d.dashboard(ctx)
		if err != nil {
			lasting.Error(d.core.log, lasting.Never, "failed to enable the dashboard", "err", err)
		} else {
			mux.Handle("/dashboard/", http.StripPrefix("/dashboard", page))
		}
	}

	for {
		err := d.serveWeb(ctx, mux)
		if ctx.Err() != nil {
			return nil
		}
		lasting.Error(d.core.log, webRetryInterval, "failed to serve metrics; retrying", "address", d.core.cfg.MetricsAddress, "err", err)

		select {
		case <-ctx.Done():
			return nil
		case <-time.After(webRetryInterval):
		}
	}
}

// serveWeb serves h until ctx is canceled or the listener fails.
func (d *Daemon) serveWeb(ctx context.Context, h http.Handler) error {
	l, err := net.Listen("tcp", d.core.cfg.MetricsAddress)
	if err != nil {
		return err
	}

	if d.core.cfg.MetricsCertificate != "" {
		if _, err := d.certificate(nil); err != nil {
			return errors.Join(err, l.Close())
		}
		l = tls.NewListener(l, &tls.Config{
			GetCertificate: d.certificate,
			MinVersion:     tls.VersionTLS12,
			NextProtos:     []string{"http/1.1"},
		})
	}

	d.core.log.Info("serving metrics", "address", l.Addr())
	server := &http.Server{
		Handler:        h,
		ReadTimeout:    webReadTimeout,
		WriteTimeout:   webWriteTimeout,
		IdleTimeout:    2 * time.Minute,
		MaxHeaderBytes: 16 << 10,
	}
	stop := context.AfterFunc(ctx, func() { _ = server.Close() })
	defer stop()
	return server.Serve(l)
}

// certificate loads the key pair on every TLS handshake, so that renewing it needs no restart.
func (d *Daemon) certificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	cert, err := textfile.Read(d.core.cfg.MetricsCertificate)
	if err != nil {
		return nil, err
	}
	key, err := textfile.Read(d.core.cfg.MetricsKey)
	if err != nil {
		return nil, err
	}
	pair, err := tls.X509KeyPair([]byte(cert), []byte(key))
	return &pair, err
}

// dashboard returns the token-protected dashboard handler.
func (d *Daemon) dashboard(ctx context.Context) (http.Handler, error) {
	token, err := textfile.Read(d.core.cfg.DashboardTokenFile)
	if errors.Is(err, textfile.ErrNotText) {
		return nil, overlay.Errorf(overlay.Invalid, "%w, and restart heddle", err)
	}
	if err != nil {
		return nil, overlay.Errorf(overlay.Invalid,
			"%w; write a token to that file, for example with `openssl rand -hex 16`, and restart heddle", err)
	}
	token = strings.TrimSpace(token)
	if len(token) < minTokenLength {
		return nil, overlay.Errorf(overlay.Invalid,
			"the token in %s is too short: %d characters, need at least %d; generate one with `openssl rand -hex 16` and restart heddle",
			d.core.cfg.DashboardTokenFile, len(token), minTokenLength)
	}

	client := local.NewClient(d.core.cfg.Socket)
	context.AfterFunc(ctx, client.Close)
	return dashboard.NewHandler(dashboard.FromDaemon(client), dashboard.ByToken(token)), nil
}
