//go:build linux

package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// siteURL is the service's published port on a host.
func siteURL(h *lab.Host) *url.URL {
	return &url.URL{Scheme: "http", Host: netip.AddrPortFrom(h.Addr(), 8080).String()}
}

// outsideTransport connects from the lab's switch, as a client outside the cluster. Each request has
// its own connection, so each is load-balanced.
func outsideTransport(c *cluster.Cluster) http.RoundTripper {
	dial := func(ctx context.Context, network, addr string) (conn net.Conn, err error) {
		err = c.InSwitch(func() (err error) {
			conn, err = new(net.Dialer).DialContext(ctx, network, addr)
			return err
		})
		return conn, err
	}
	return &http.Transport{DialContext: dial, DisableKeepAlives: true}
}

// startRequests requests the site through each host in turn, until stop is called or one fails.
func startRequests(ctx context.Context, c *cluster.Cluster) (stop func() (sent int, err error)) {
	var (
		sent    int
		failure = make(chan error, 1)
		client  = &http.Client{Transport: outsideTransport(c), Timeout: 30 * time.Second}
	)
	running, cancel := context.WithCancel(ctx)
	go func() {
		var err error
		for tick := time.Tick(25 * time.Millisecond); err == nil && running.Err() == nil; <-tick {
			err = request(client, c.Hosts()[sent%len(c.Hosts())])
			sent++
		}
		failure <- err
	}()

	return func() (int, error) {
		cancel()
		err := <-failure
		return sent, err
	}
}

func request(client *http.Client, through *lab.Host) error {
	response, err := client.Get(siteURL(through).String())
	if err != nil {
		return fmt.Errorf("a request through %s failed: %w", through.Name(), err)
	}
	defer response.Body.Close()

	page, err := io.ReadAll(response.Body)
	if err != nil || !strings.HasPrefix(string(page), "web") {
		return fmt.Errorf("a request through %s returned %q (%v) instead of the site", through.Name(), page, err)
	}
	return nil
}
