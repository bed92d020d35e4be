//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

const (
	numBackends  = 10
	openConns    = 200    // connections kept open during the replacement
	balanceConns = 20_000 // connections
	backendKills = 10
)

// backendReplacement measures failed requests during a rolling replacement of a service's backends,
// how evenly new connections are distributed, and how soon a dead backend stops receiving them.
func (b *bench) backendReplacement(ctx context.Context) error {
	h := b.c.Host(1)
	if err := client(h).createNetwork(ctx, "shops", "10.212.0.0/16", "fd00:212::/64"); err != nil {
		return err
	}
	if _, err := client(h).attach(ctx, "shopper", "shops"); err != nil {
		return err
	}
	s := &shopService{bench: b, ns: h.Path("/run/netns/shopper")}
	spec := map[string]any{
		"network": "shops", "name": "shop", "mode": "vip", "health": map[string]any{"kind": "tcp"},
		"ports": []map[string]any{{"proto": "tcp", "port": 80, "target": 8080}},
	}
	vips, err := b.createServiceFromSpec(ctx, spec)
	if err != nil {
		return err
	}
	s.vip = vips[ipv4]
	if err := awaitVIPs(ctx, h, "shopper", s.vip); err != nil {
		return err
	}
	for i := range numBackends {
		be, err := s.addBackend(ctx, fmt.Sprint("old", i), b.c.Host(1+i%2))
		if err != nil {
			return err
		}
		s.backends = append(s.backends, be)
	}
	defer func() {
		for _, be := range s.backends {
			be.server.Close()
		}
	}()
	if err := s.measureRollingReplacement(ctx); err != nil {
		return err
	}
	if err := s.measureBalance(ctx); err != nil {
		return err
	}
	return s.measureFailureDetection(ctx)
}

// shopService is a service with its backends and a client workload.
type shopService struct {
	*bench
	ns       string // the client's network namespace
	vip      netip.Addr
	backends []*backend
}

type backend struct {
	name    string
	host    *lab.Host
	server  *http.Server
	leaving atomic.Bool // close each connection after its next response
}

// addBackend attaches a backend that responds with its name, and waits until the client reaches it.
func (s *shopService) addBackend(ctx context.Context, name string, h *lab.Host) (*backend, error) {
	if _, err := client(h).attachWith(ctx, map[string]any{
		"name": name, "network": "shops", "service": "shop",
	}); err != nil {
		return nil, err
	}
	b := &backend{name: name, host: h}
	if err := b.serve(); err != nil {
		return nil, err
	}
	return b, s.awaitServing(ctx, b)
}

func (b *backend) serve() error {
	var l net.Listener
	err := lab.InNetNS(b.host.Path("/run/netns/"+b.name), func() (err error) {
		l, err = net.Listen("tcp", ":8080")
		return err
	})
	if err != nil {
		return err
	}
	b.server = &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if b.leaving.Load() {
			w.Header().Set("Connection", "close")
		}
		_, _ = io.WriteString(w, b.name)
	})}
	go func() { _ = b.server.Serve(l) }() // returns when the server is closed
	return nil
}

// httpClient returns a new client that either keeps its connection or opens one per request.
func (s *shopService) httpClient(keepAlive bool) *http.Client {
	return &http.Client{
		Timeout: 2 * time.Second,
		Transport: &http.Transport{
			DisableKeepAlives: !keepAlive,
			DialContext: func(ctx context.Context, network, addr string) (c net.Conn, err error) {
				err = lab.InNetNS(s.ns, func() (err error) {
					var d net.Dialer
					c, err = d.DialContext(ctx, network, addr)
					return err
				})
				return c, err
			},
		},
	}
}

// get sends a request and returns the name of the backend that served it.
func (s *shopService) get(c *http.Client) (by string, err error) {
	resp, err := c.Get("http://" + s.vip.String())
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	return string(b), err
}

// measureRollingReplacement replaces all backends while clients send requests over persistent
// connections.
func (s *shopService) measureRollingReplacement(ctx context.Context) error {
	var sent, failed atomic.Int64
	var first sync.Once
	var reason error
	stop := make(chan struct{})
	var all sync.WaitGroup
	for range openConns {
		all.Go(func() {
			c := s.httpClient(true)
			defer c.CloseIdleConnections()
			for tick := time.NewTicker(100 * time.Millisecond); ; {
				sent.Add(1)
				if _, err := s.get(c); err != nil {
					failed.Add(1)
					first.Do(func() { reason = err })
				}
				select {
				case <-tick.C:
				case <-stop:
					tick.Stop()
					return
				}
			}
		})
	}
	err := s.replaceAll(ctx)
	close(stop)
	all.Wait()
	f := result{
		Name: fmt.Sprintf(
			"rolling replacement of %d backends, %d open connections: failures", numBackends,
			openConns,
		), Unit: "requests", Targets: []target{atMost(statMax, 0)},
		Note: fmt.Sprintf("out of %d", sent.Load()),
	}
	if reason != nil {
		f.Note += fmt.Sprintf("; first error: %v", reason)
	}
	s.add(f, []float64{float64(failed.Load())})
	return err
}

// replaceAll detaches each backend once its replacement is serving. The old backend closes each
// connection after the next response, which lets connection draining finish.
func (s *shopService) replaceAll(ctx context.Context) error {
	for i, old := range s.backends {
		be, err := s.addBackend(ctx, fmt.Sprint("new", i), old.host)
		if err != nil {
			return err
		}
		s.backends[i] = be
		old.leaving.Store(true)
		if err := errors.Join(
			client(old.host).detach(ctx, old.name), old.server.Close(),
		); err != nil {
			return err
		}
	}
	return nil
}

// measureBalance opens many connections and records each backend's share.
func (s *shopService) measureBalance(context.Context) error {
	var mu sync.Mutex
	by := map[string]float64{}
	var g errgroup.Group
	for range 8 {
		g.Go(func() error {
			c := s.httpClient(false)
			for range balanceConns / 8 {
				name, err := s.get(c)
				if err != nil {
					return err
				}
				mu.Lock()
				by[name]++
				mu.Unlock()
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	shares := make([]float64, 0, numBackends)
	for _, b := range s.backends {
		shares = append(shares, by[b.name]/(balanceConns/numBackends))
	}
	f := result{
		Name: fmt.Sprintf("connections per backend, %d backends, relative to an even split of %d connections",
			numBackends, balanceConns), Unit: "ratio",
		Targets: []target{atLeast(statMin, 0.9), atMost(statMax, 1.1)},
	}
	s.add(f, shares)
	return nil
}

// awaitServing waits until b serves a request.
func (s *shopService) awaitServing(ctx context.Context, b *backend) error {
	c := s.httpClient(false)
	return cluster.Eventually(ctx, 10*time.Second, func(context.Context) error {
		by, err := s.get(c)
		if err == nil && by != b.name {
			err = fmt.Errorf("served by %s, want %s", by, b.name)
		}
		return err
	})
}

// measureFailureDetection stops the server of the only remaining backend without detaching it, and
// measures how soon the health check notices.
func (s *shopService) measureFailureDetection(ctx context.Context) error {
	for _, b := range s.backends[1:] {
		b.leaving.Store(true)
		if err := client(b.host).detach(ctx, b.name); err != nil {
			return err
		}
	}
	a, err := newVIPChecker(s.c.Host(1), "shopper", s.vip, 80)
	if err != nil {
		return err
	}
	defer a.close()
	b := s.backends[0]
	var samples []float64
	for range backendKills {
		start := time.Now()
		if err := b.server.Close(); err != nil {
			return err
		}
		at, err := awaitBackend([]vipChecker{a}, false)
		if err != nil {
			return err
		}
		samples = append(samples, ms(at.Sub(start)))
		if err := b.serve(); err != nil {
			return err
		}
		if err := s.awaitServing(ctx, b); err != nil {
			return err
		}
	}
	f := result{
		Name: "backend process exits → backend inactive, TCP health check at the default interval",
		Unit: "ms", Targets: []target{atMost(statMax, 2000)},
	}
	s.add(f, samples)
	return nil
}
