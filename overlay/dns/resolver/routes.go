//go:build linux

package resolver

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/net/netutil"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/services/traefik"
)

const (
	// routesPort is the port on zone.Loopback from which Traefik fetches its configuration. It is
	// reachable only in Traefik's own namespace, so it needs no authentication.
	routesPort = 5382

	// These limit the load that a workload can put on the daemon.
	routesConnections   = 8
	routesMaxHeaderSize = 16 << 10 // in bytes
	routesTimeout       = 10 * time.Second
	routesCacheTime     = 100 * time.Millisecond // how long a configuration is cached
)

// routeServer serves the configuration to one Traefik instance.
type routeServer struct {
	http.Server
	resolver *Resolver
	ns       datapath.NS

	mu       sync.Mutex
	client   *zone.Client
	builtAt  time.Time
	config   []byte
	problems []string
}

// reconcileProxies runs a routeServer in the namespace of each proxy, and stops all others. The
// caller holds mu.
func (r *Resolver) reconcileProxies(proxies []*zone.Client) (errs error) {
	stale := r.proxies
	r.proxies = map[datapath.NS]*routeServer{}
	for _, client := range proxies {
		ns := client.Namespace
		if s := stale[ns]; s != nil {
			r.proxies[ns] = s
			delete(stale, ns)
		}
		if r.proxies[ns] == nil {
			errs = errors.Join(errs, r.serveRoutes(ns))
		}
	}

	for _, s := range stale {
		_ = s.Close()
	}
	return errs
}

// serveRoutes starts a routeServer in a proxy's namespace. The caller holds mu.
func (r *Resolver) serveRoutes(ns datapath.NS) error {
	nsFile, err := netns.Resolver{}.Open(ns)
	if err != nil {
		return ignoreGone(err) // the namespace may not exist yet, or have been removed
	}
	defer nsFile.Close()

	f, err := netns.Listen(nsFile, "tcp", netip.AddrPortFrom(zone.Loopback, routesPort))
	if err != nil {
		return err
	}
	defer f.Close()
	l, err := net.FileListener(f)
	if err != nil {
		return err
	}

	s := &routeServer{resolver: r, ns: ns}
	s.Handler = s
	s.ReadTimeout = routesTimeout
	s.WriteTimeout = routesTimeout
	s.MaxHeaderBytes = routesMaxHeaderSize
	r.proxies[ns] = s
	r.running.Go(func() { _ = s.Serve(netutil.LimitListener(l, routesConnections)) })
	return nil
}

func (s *routeServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	client := s.resolver.table.Load().ClientIn(s.ns)
	if client == nil || client.Partial() { // Traefik keeps its current configuration
		http.Error(w, "not all workloads are known yet", http.StatusServiceUnavailable)
		return
	}

	config, problems := s.currentConfig(client)
	switch r.URL.Path {
	case "/traefik":
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(config)
	case "/problems":
		for _, p := range problems {
			fmt.Fprintln(w, p)
		}
	default:
		http.Error(w, "not found; use /traefik or /problems", http.StatusNotFound)
	}
}

// currentConfig returns the current configuration. It logs each problem when it first appears.
func (s *routeServer) currentConfig(client *zone.Client) (config []byte, problems []string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if client == s.client || time.Since(s.builtAt) < routesCacheTime {
		return s.config, s.problems
	}

	routes, problems := traefik.Routes(client)
	for _, p := range problems {
		if _, logged := slices.BinarySearch(s.problems, p); !logged {
			s.resolver.cfg.Log.Warn("invalid Traefik labels", "problem", p)
		}
	}

	config, _ = json.Marshal(routes) // cannot fail: only maps, lists and strings
	s.client = client
	s.builtAt = time.Now()
	s.config, s.problems = config, problems
	return config, problems
}
