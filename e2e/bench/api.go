//go:build linux

package main

import (
	"context"
	"net/http"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/rest"
)

// api is a client for a daemon's Unix socket. Using it keeps the CLI's startup time out of the
// measurements.
type api struct{ *rest.Client }

// client returns a client that opens a connection for each request, as the CLI does.
func client(h *lab.Host) *api { return newClient(h, false) }

func newClient(h *lab.Host, keep bool) *api {
	return &api{rest.NewClient(h.Path("/run/heddle/heddle.sock"), keep)}
}

// persistentClients returns n clients that keep their connections open, and a function that closes
// them.
func persistentClients(h *lab.Host, n int) (all []*api, closeAll func()) {
	for range n {
		all = append(all, newClient(h, true))
	}
	return all, func() {
		for _, a := range all {
			a.Close()
		}
	}
}

// distribute calls work for 0 to n-1, spreading the calls over the clients, which run concurrently.
func distribute(clients []*api, n int, work func(a *api, i int) error) error {
	var next atomic.Int64
	var g errgroup.Group
	for _, a := range clients {
		g.Go(func() error {
			for {
				i := int(next.Add(1)) - 1
				if i >= n {
					return nil
				}
				if err := work(a, i); err != nil {
					return err
				}
			}
		})
	}
	return g.Wait()
}

// stream is like Call for an operation with a streaming response.
func (a *api) stream(ctx context.Context, path string, body, result any) error {
	return cluster.Stream(ctx, a.Client, path, body, result)
}

// attach ignores warnings about participants that did not acknowledge. They show up in the measured
// time, because the daemon waits up to two seconds for them.
func (a *api) attach(ctx context.Context, name, network string) (cluster.Endpoint, error) {
	return a.attachWith(ctx, map[string]any{"name": name, "network": network})
}

func (a *api) attachWith(ctx context.Context, request map[string]any) (cluster.Endpoint, error) {
	var reply struct {
		Endpoint cluster.Endpoint `json:"endpoint"`
	}
	err := a.stream(ctx, "/v1/attach", request, &reply)
	return reply.Endpoint, err
}

func (a *api) detach(ctx context.Context, name string) error {
	return a.stream(ctx, "/v1/detach", map[string]string{"name": name}, nil)
}

// createNetwork creates a dual-stack overlay with the given subnets.
func (a *api) createNetwork(ctx context.Context, name string, subnets ...string) error {
	spec := map[string]any{"name": name, "driver": "overlay", "ipv4": true, "ipv6": true}
	var named []map[string]string
	for _, s := range subnets {
		named = append(named, map[string]string{"prefix": s})
	}
	if named != nil {
		spec["subnets"] = named
	}
	_, err := a.Call(ctx, http.MethodPost, "/v1/networks", spec)
	return err
}

func (a *api) removeNetwork(ctx context.Context, name string) error {
	_, err := a.Call(ctx, http.MethodDelete, "/v1/networks/"+name, nil)
	return err
}
