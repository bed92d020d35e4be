// Command heddle-peers runs the simulated peers of the scale test. e2e/simcluster controls it with
// JSON over HTTP on a Unix socket.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strings"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cmd/heddle-peers/simpeers"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

func main() {
	var c simpeers.Config
	socket := flag.String("socket", "", "`path` of the control socket")
	managers := flag.String("managers", "", "the managers' control addresses (HOST:PORT), separated by commas")
	flag.TextVar(&c.Prefix, "prefix", netip.Prefix{}, "the peers' addresses, which the host must treat as local")
	flag.Func("token", "worker join token", func(s string) (err error) {
		c.Token, err = pki.ParseToken(s)
		return err
	})
	flag.Parse()
	c.Managers = strings.Split(*managers, ",")

	fmt.Fprintln(os.Stderr, "heddle-peers:", run(c, *socket))
	os.Exit(1)
}

// run returns only if it fails.
func run(c simpeers.Config, socket string) error {
	peers, err := simpeers.Start(c)
	if err != nil {
		return err
	}
	listener, err := net.Listen("unix", socket)
	if err != nil {
		return err
	}

	mux := http.NewServeMux()
	mux.Handle("POST /join", command(peers.Join))
	mux.Handle("POST /announce", command(func(ctx context.Context, _ struct{}) error { return peers.Announce(ctx) }))
	mux.Handle("POST /attach", command(peers.Attach))
	mux.Handle("POST /churn", call(peers.Churn))
	mux.Handle("POST /await-network", command[overlay.NetworkID](peers.AwaitNetwork))
	mux.Handle("GET /endpoints", query(peers.Endpoints))
	mux.Handle("GET /report", query(peers.Report))
	return http.Serve(listener, mux)
}

func call[Request, Reply any](fn func(context.Context, Request) (Reply, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var request Request
		if err := json.NewDecoder(r.Body).Decode(&request); err != nil {
			httpjson.Write(w, nil, overlay.Errorf(overlay.Invalid, "invalid request: %w", err))
			return
		}
		reply, err := fn(r.Context(), request)
		httpjson.Write(w, reply, err)
	}
}

func command[Request any](fn func(context.Context, Request) error) http.HandlerFunc {
	return call(func(ctx context.Context, r Request) (struct{}, error) { return struct{}{}, fn(ctx, r) })
}

func query[Reply any](fn func() Reply) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { httpjson.Write(w, fn(), nil) }
}
