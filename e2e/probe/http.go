//go:build linux

package probe

import (
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"time"
)

// fixedSizes has the sizes of the responses that are only zeros.
var fixedSizes = map[string]int{"/bulk": 4 << 20, "/page": 32 << 10}

// serve [-port 80] [-proto tcp] [-text T]: responds to HTTP requests with the text and the client's address,
// to /page with 32 KiB and to /bulk with 4 MiB, until it is killed. It prints a line once it is listening.
func serve(args []string) error {
	f := flag.NewFlagSet("serve", flag.ExitOnError)
	port := f.Int("port", 80, "TCP port")
	proto := f.String("proto", "tcp", "tcp, tcp4 or tcp6")
	text := f.String("text", "hello", "text to respond with")
	_ = f.Parse(args)
	l, err := net.Listen(*proto, fmt.Sprintf(":%d", *port))
	if err != nil {
		return err
	}
	fmt.Println("listening on port", *port)
	return http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if size, ok := fixedSizes[r.URL.Path]; ok {
			_, _ = w.Write(make([]byte, size))
			return
		}
		host, _, _ := net.SplitHostPort(r.RemoteAddr)
		fmt.Fprintf(w, "%s, asked by %s\n", *text, host)
	}))
}

// fetch [-timeout 5s] URL: prints the response body.
func fetch(args []string) error {
	f := flag.NewFlagSet("fetch", flag.ExitOnError)
	timeout := f.Duration("timeout", 5*time.Second, "timeout for the whole request")
	_ = f.Parse(args)
	c := http.Client{Timeout: *timeout}
	resp, err := c.Get(f.Arg(0))
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", f.Arg(0), resp.Status)
	}
	_, err = io.Copy(os.Stdout, resp.Body)
	return err
}
