//go:build linux

package probe

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"
)

// responseTimeout is how long a request may take before it counts as hanging.
const responseTimeout = 30 * time.Second

// requests [-rate 200] URL...: sends that many requests a second to each URL, each on a new
// connection, until it is interrupted. It prints a line for each: "URL ok BACKEND", where BACKEND is
// the header X-Backend, "URL refused ERROR" if the connection was closed without a response, or
// "URL failed ERROR".
func requests(args []string) error {
	f := flag.NewFlagSet("requests", flag.ExitOnError)
	rate := f.Int("rate", 200, "requests per second to each URL")
	_ = f.Parse(args)

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	client := &http.Client{Timeout: responseTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	var pending sync.WaitGroup
	defer pending.Wait()

	for tick := time.Tick(time.Second / time.Duration(*rate)); ctx.Err() == nil; <-tick {
		for _, url := range f.Args() {
			pending.Go(func() { fmt.Println(url, outcomeOf(client, url)) })
		}
	}
	return nil
}

// outcomeOf sends a request and describes its result.
func outcomeOf(client *http.Client, url string) string {
	resp, err := client.Get(url)
	if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
		return "failed " + err.Error()
	}
	if err != nil {
		return "refused " + err.Error()
	}
	defer resp.Body.Close()

	if _, err := io.Copy(io.Discard, resp.Body); err != nil {
		return "failed " + err.Error()
	}
	if resp.StatusCode != http.StatusOK {
		return "failed " + resp.Status
	}
	return "ok " + resp.Header.Get("X-Backend")
}

// download URL: keeps a request in progress. It prints the header X-Backend, waits for SIGUSR1, and
// then reads the body at about 500 kB a second, so that the server is always ahead of it.
func download(args []string) error {
	const chunk, pause = 10_000, 20 * time.Millisecond
	resume := make(chan os.Signal, 1)
	signal.Notify(resume, syscall.SIGUSR1)

	var conn net.Conn
	dial := func(_ context.Context, network, addr string) (_ net.Conn, err error) {
		if conn, err = net.Dial(network, addr); err != nil {
			return nil, err
		}
		return conn, conn.(*net.TCPConn).SetReadBuffer(64 << 10)
	}
	client := http.Client{Transport: &http.Transport{DialContext: dial, ResponseHeaderTimeout: responseTimeout}}
	resp, err := client.Get(args[0])
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	fmt.Println(resp.Header.Get("X-Backend"))
	<-resume

	_ = conn.SetReadDeadline(time.Now().Add(responseTimeout))
	for left := resp.ContentLength; left > 0; left -= chunk {
		if _, err := io.CopyN(io.Discard, resp.Body, min(left, chunk)); err != nil {
			return fmt.Errorf("%d of %d bytes are missing: %w", left, resp.ContentLength, err)
		}
		time.Sleep(pause)
	}
	return nil
}
