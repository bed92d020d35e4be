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
	numBackends = 10
	openConns   = 200    // connections kept open during the replacement
	spreadConns = 20_000 // connections
	killedTimes = 10
)

// replace measures failed requests during a rolling replacement of a service's backends, how evenly
// new connections are distributed, and how soon a dead backend stops receiving them.
func (b *bench) replace(ctx context.Context) error {
	h := b.c.Host(1)
	if err := client(h).createNetwork(ctx, "shops", "10.212.0.0/16", "fd00:212::/64"); err != nil {
		return err
	}
	if _, err := client(h).attach(ctx, "shopper", "shops"); err != nil {
		return err
	}
	s := &shop{bench: b, ns: h.Path("/run/netns/shopper")}
	spec := map[string]any{
		"network": "shops", "name": "shop", "mode": "vip", "health": map[string]any{"kind": "tcp"},
		"ports": []map[string]any{{"proto": "tcp", "port": 80, "target": 8080}},
	}
	vips, err := b.serviceAs(ctx, spec)
	if err != nil {
		return err
	}
	s.vip = vips[ipv4]
	if err := awaitVIPs(ctx, h, "shopper", s.vip); err != nil {
		return err
	}
	for i := range numBackends {
		one, err := s.open(ctx, fmt.Sprint("old", i), b.c.Host(1+i%2))
		if err != nil {
			return err
		}
		s.backends = append(s.backends, one)
	}
	defer func() {
		for _, one := range s.backends {
			one.server.Close()
		}
	}()
	if err := s.rolling(ctx); err != nil {
		return err
	}
	if err := s.spread(ctx); err != nil {
		return err
	}
	return s.killed(ctx)
}

// shop is a service with its backends and a client workload.
type shop struct {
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

// open attaches a backend that responds with its name, and waits until the client reaches it.
func (s *shop) open(ctx context.Context, name string, h *lab.Host) (*backend, error) {
	if _, err := client(h).attachAs(ctx, map[string]any{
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
func (s *shop) httpClient(keeps bool) *http.Client {
	return &http.Client{
		Timeout: 2 * time.Second,
		Transport: &http.Transport{
			DisableKeepAlives: !keeps,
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
func (s *shop) get(c *http.Client) (by string, err error) {
	resp, err := c.Get("http://" + s.vip.String())
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	return string(b), err
}

// rolling replaces all backends while clients send requests over persistent connections.
func (s *shop) rolling(ctx context.Context) error {
	var asked, failed atomic.Int64
	var first sync.Once
	var why error
	stop := make(chan struct{})
	var all sync.WaitGroup
	for range openConns {
		all.Go(func() {
			c := s.httpClient(true)
			defer c.CloseIdleConnections()
			for tick := time.NewTicker(100 * time.Millisecond); ; {
				asked.Add(1)
				if _, err := s.get(c); err != nil {
					failed.Add(1)
					first.Do(func() { why = err })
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
	f := figure{
		Name: fmt.Sprintf(
			"rolling replacement of %d backends, %d open connections: failures", numBackends,
			openConns,
		), Unit: "requests", Want: []want{atMost(most, 0)},
		Note: fmt.Sprintf("out of %d", asked.Load()),
	}
	if why != nil {
		f.Note += fmt.Sprintf("; first error: %v", why)
	}
	s.add(f, []float64{float64(failed.Load())})
	return err
}

// replaceAll detaches each backend once its replacement is serving. The old backend closes each
// connection after the next response, which lets connection draining finish.
func (s *shop) replaceAll(ctx context.Context) error {
	for i, old := range s.backends {
		one, err := s.open(ctx, fmt.Sprint("new", i), old.host)
		if err != nil {
			return err
		}
		s.backends[i] = one
		old.leaving.Store(true)
		if err := errors.Join(
			client(old.host).detach(ctx, old.name), old.server.Close(),
		); err != nil {
			return err
		}
	}
	return nil
}

// spread opens many connections and records each backend's share.
func (s *shop) spread(context.Context) error {
	var mu sync.Mutex
	by := map[string]float64{}
	var g errgroup.Group
	for range 8 {
		g.Go(func() error {
			c := s.httpClient(false)
			for range spreadConns / 8 {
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
		shares = append(shares, by[b.name]/(spreadConns/numBackends))
	}
	f := figure{
		Name: fmt.Sprintf("connections per backend, %d backends, relative to an even split of %d connections",
			numBackends, spreadConns), Unit: "ratio",
		Want: []want{atLeast(least, 0.9), atMost(most, 1.1)},
	}
	s.add(f, shares)
	return nil
}

// awaitServing waits until b serves a request.
func (s *shop) awaitServing(ctx context.Context, b *backend) error {
	c := s.httpClient(false)
	return cluster.Eventually(ctx, 10*time.Second, func(context.Context) error {
		by, err := s.get(c)
		if err == nil && by != b.name {
			err = fmt.Errorf("served by %s, want %s", by, b.name)
		}
		return err
	})
}

// killed stops the server of the only remaining backend without detaching it, and measures how soon
// the health check notices.
func (s *shop) killed(ctx context.Context) error {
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
	for range killedTimes {
		begin := time.Now()
		if err := b.server.Close(); err != nil {
			return err
		}
		at, err := awaitBackend([]vipChecker{a}, false)
		if err != nil {
			return err
		}
		samples = append(samples, ms(at.Sub(begin)))
		if err := b.serve(); err != nil {
			return err
		}
		if err := s.awaitServing(ctx, b); err != nil {
			return err
		}
	}
	f := figure{
		Name: "backend process exits → backend inactive, default health check",
		Unit: "ms", Want: []want{atMost(most, 2000)},
	}
	s.add(f, samples)
	return nil
}
