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

	"github.com/heddle-net/heddle/internal/diag/dashboard"
	"github.com/heddle-net/heddle/internal/textfile"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

// Bounds of the server at metrics-address, which anybody may reach who reaches that.
const (
	webRead  = 5 * time.Second  // for a request to come
	webWrite = 30 * time.Second // for an answer to go; the dashboard's goes on
	webRetry = 10 * time.Second

	shortestToken = 20 // characters: nobody guesses those
)

// showMetrics answers at metrics-address with metrics and, where there is a token for it, the
// dashboard. The address may come later than the daemon.
func (d *Daemon) showMetrics(ctx context.Context, metrics http.Handler) error {
	m := http.NewServeMux()
	m.Handle("GET /metrics", metrics)
	if d.core.cfg.DashboardTokenFile != "" {
		page, err := d.dashboard(ctx)
		if err != nil {
			d.core.log.Error("the dashboard is not shown", "err", err)
		} else {
			m.Handle("/dashboard/", http.StripPrefix("/dashboard", page))
		}
	}
	for told := false; ; {
		err := d.serveWeb(ctx, m)
		if ctx.Err() != nil {
			return nil
		}
		if !told {
			d.core.log.Error("metrics are not shown; trying again", "address", d.core.cfg.MetricsAddress,
				"err", err)
			told = true
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(webRetry):
		}
	}
}

// serveWeb serves until ctx ends or the address is lost.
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
			GetCertificate: d.certificate, MinVersion: tls.VersionTLS12,
			NextProtos: []string{"http/1.1"},
		})
	}
	d.core.log.Info("metrics are shown", "address", l.Addr())
	srv := &http.Server{
		Handler: h, ReadTimeout: webRead, WriteTimeout: webWrite,
		IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 1 << 14,
	}
	defer context.AfterFunc(ctx, func() { _ = srv.Close() })()
	return srv.Serve(l)
}

// certificate reads the files for each greeting: who renews them need not tell the daemon.
func (d *Daemon) certificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	cert, err := textfile.Read(d.core.cfg.MetricsCertificate)
	if err != nil {
		return nil, err
	}
	key, err := textfile.Read(d.core.cfg.MetricsKey)
	if err != nil {
		return nil, err
	}
	c, err := tls.X509KeyPair([]byte(cert), []byte(key))
	return &c, err
}

// dashboard is the page for those who know the token.
func (d *Daemon) dashboard(ctx context.Context) (http.Handler, error) {
	token, err := textfile.Read(d.core.cfg.DashboardTokenFile)
	if err != nil {
		return nil, overlay.Errorf(overlay.Invalid, "%w; write a token into that file, as by `openssl rand -hex 16`, and restart heddle", err)
	}
	if token = strings.TrimSpace(token); len(token) < shortestToken {
		return nil, overlay.Errorf(overlay.Invalid, "the token in %s has %d characters; make one that has %d or more, as by `openssl rand -hex 16`, and restart heddle",
			d.core.cfg.DashboardTokenFile, len(token), shortestToken)
	}
	own := local.NewClient(d.core.cfg.Socket)
	context.AfterFunc(ctx, own.Close)
	return dashboard.NewHandler(dashboard.FromDaemon(own), dashboard.ByToken(token)), nil
}
