//go:build linux

package probe

import (
	"context"
	"crypto/tls"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/signal"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// visitorRate is the number of requests that one visitor sends in a second.
const visitorRate = 5

// visitors [-rate 200] [-keep-alive] [-connect-timeout D] [-addresses A,B] URL: sends that many POST requests a second
// to an HTTPS site until it is interrupted, and never repeats one. It uses HTTP/1.1, which cannot announce that an idle
// connection is about to close. It prints a line for each: "URL ok SERIAL BACKEND", with the
// certificate's serial number and the header X-Backend, or "URL failed ERROR". New connections use the
// name's addresses in turn.
func visitors(args []string) error {
	f := flag.NewFlagSet("visitors", flag.ExitOnError)
	rate := f.Int("rate", 200, "requests per second, a multiple of 5")
	keepAlive := f.Bool("keep-alive", false, "reuse each visitor's connection")
	connectTimeout := f.Duration("connect-timeout", 0, "timeout for each of the TCP and TLS handshakes")
	addresses := f.String("addresses", "", "comma-separated addresses to use in place of the name's")
	_ = f.Parse(args)
	url := f.Arg(0)

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	var http1 http.Protocols
	http1.SetHTTP1(true)

	// The visitors share the machine with the site, so they must leave it most of the CPU.
	cheapTLS := &tls.Config{CurvePreferences: []tls.CurveID{tls.CurveP256}}
	debug.SetGCPercent(1000)
	runtime.GOMAXPROCS(1)

	var all sync.WaitGroup
	dial := dialInTurn(&net.Dialer{Timeout: *connectTimeout}, *addresses)
	for i := range *rate / visitorRate {
		transport := &http.Transport{DialContext: dial, DisableKeepAlives: !*keepAlive, Protocols: &http1, TLSClientConfig: cheapTLS.Clone()}
		transport.TLSHandshakeTimeout = *connectTimeout
		client := &http.Client{Timeout: responseTimeout, Transport: transport}
		first := time.Now().Add(time.Duration(i) * time.Second / time.Duration(*rate))
		all.Go(func() {
			// Unlike a ticker, this catches up after a slow response.
			for due := first; ctx.Err() == nil; due = due.Add(time.Second / visitorRate) {
				time.Sleep(time.Until(due))
				fmt.Println(url, visit(client, url))
			}
		})
	}
	all.Wait()
	return nil
}

// dialInTurn returns a dialer that rotates among the given addresses, or else the name's, and does not try another one after a failure.
func dialInTurn(dialer *net.Dialer, addresses string) func(ctx context.Context, network, address string) (net.Conn, error) {
	var turn atomic.Uint32
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		host, port, err := net.SplitHostPort(address)
		if err != nil {
			return nil, err
		}
		addrs := strings.Split(addresses, ",")
		if addresses == "" {
			if addrs, err = net.DefaultResolver.LookupHost(ctx, host); err != nil {
				return nil, err
			}
		}
		slices.Sort(addrs)
		return dialer.DialContext(ctx, network, net.JoinHostPort(addrs[turn.Add(1)%uint32(len(addrs))], port))
	}
}

// visit sends a request and describes its result.
func visit(client *http.Client, url string) string {
	const form = "item=1"
	// net/http cannot rewind this body, so it cannot hide a failure by retrying.
	req, err := http.NewRequest(http.MethodPost, url, io.NopCloser(strings.NewReader(form)))
	if err != nil {
		return "failed " + err.Error()
	}
	req.ContentLength = int64(len(form))

	resp, err := client.Do(req)
	if err != nil {
		return "failed " + err.Error()
	}
	defer resp.Body.Close()

	if _, err := io.Copy(io.Discard, resp.Body); err != nil {
		return "failed " + err.Error()
	}
	if resp.StatusCode != http.StatusOK {
		return "failed " + resp.Status
	}
	return fmt.Sprintf("ok %x %s", resp.TLS.PeerCertificates[0].SerialNumber, resp.Header.Get("X-Backend"))
}
