//go:build linux

package probe

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"time"
)

// call -log FILE [-every 1s] [-keep] [-all] HOST:PORT...: acts as an application, and requests /page from each
// destination until it is killed. It appends "HOST:PORT ok" or "HOST:PORT failed ERROR" to the file for each request.
func call(args []string) error {
	f := flag.NewFlagSet("call", flag.ExitOnError)
	file := f.String("log", os.DevNull, "file for the results")
	every := f.Duration("every", time.Second, "interval between the requests to a destination")
	keep := f.Bool("keep", false, "keep one connection for each destination, and wait for its responses without a timeout")
	all := f.Bool("all", false, "send each request to all of the name's addresses")
	_ = f.Parse(args)

	log, err := os.OpenFile(*file, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	for _, to := range f.Args() {
		c := caller{to: to, log: log, client: &http.Client{Transport: &http.Transport{DisableKeepAlives: !*keep}}}
		if !*keep {
			c.client.Timeout = callTimeout
			c.client.Transport.(*http.Transport).DialContext = (&net.Dialer{Timeout: callTimeout}).DialContext
		}

		go func() {
			for tick := time.Tick(*every); ; <-tick {
				switch {
				case *keep:
					c.request(to)
				case *all:
					go c.requestAll()
				default:
					go c.request(to)
				}
			}
		}()
	}
	select {}
}

const callTimeout = 3 * time.Second

// caller sends the requests to one destination.
type caller struct {
	to     string
	client *http.Client
	log    io.Writer
}

func (c caller) request(addr string) {
	resp, err := c.client.Get("http://" + addr + "/page")
	if err == nil {
		_, err = io.Copy(io.Discard, resp.Body)
		resp.Body.Close()
	}
	c.record(err)
}

func (c caller) requestAll() {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()

	name, port, _ := net.SplitHostPort(c.to)
	addrs, err := net.DefaultResolver.LookupHost(ctx, name)
	if err != nil {
		c.record(err)
	}
	for _, a := range addrs {
		c.request(net.JoinHostPort(a, port))
	}
}

func (c caller) record(err error) {
	if err != nil {
		fmt.Fprintln(c.log, c.to, "failed", err)
		return
	}
	fmt.Fprintln(c.log, c.to, "ok")
}
