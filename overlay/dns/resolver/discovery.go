//go:build linux

package resolver

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/netutil"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/services/prometheus"
	"github.com/heddle-net/heddle/overlay/services/traefik"
)

const (
	// discoveryPort is the port on zone.Loopback that Traefik and Prometheus poll. It is
	// reachable only in their own namespace, so it needs no authentication.
	discoveryPort = 5382

	// These limit the load that a workload can put on the daemon.
	discoveryConnections   = 8
	discoveryMaxHeaderSize = 16 << 10 // in bytes
	discoveryTimeout       = 10 * time.Second
	discoveryCacheTime     = 100 * time.Millisecond // how long a document is cached
)

// discoveryServer serves Traefik's routes or Prometheus's targets to one workload.
type discoveryServer struct {
	http.Server
	resolver *Resolver
	ns       datapath.NS

	mu        sync.Mutex
	client    *zone.Client
	builtAt   time.Time
	documents map[string][]byte // by path
	problems  []problem.Problem
}

// reconcileDiscovery runs a discoveryServer in each namespace, and stops all others. The caller holds mu.
func (r *Resolver) reconcileDiscovery(wanted map[datapath.NS]bool) (errs error) {
	for ns, s := range r.discovery {
		if !wanted[ns] {
			_ = s.Close()
			delete(r.discovery, ns)
		}
	}
	for ns := range wanted {
		if r.discovery[ns] == nil {
			errs = errors.Join(errs, r.serveDiscovery(ns))
		}
	}
	return errs
}

// serveDiscovery starts a discoveryServer in a workload's namespace. The caller holds mu.
func (r *Resolver) serveDiscovery(ns datapath.NS) error {
	nsFile, err := netns.Resolver{}.Open(ns)
	if err != nil {
		return ignoreGone(err) // the namespace may not exist yet, or have been removed
	}
	defer nsFile.Close()

	f, err := netns.Listen(nsFile, "tcp", netip.AddrPortFrom(zone.Loopback, discoveryPort))
	if err != nil {
		return err
	}
	defer f.Close()
	l, err := net.FileListener(f)
	if err != nil {
		return err
	}

	s := &discoveryServer{resolver: r, ns: ns}
	s.Handler = s
	s.ReadTimeout = discoveryTimeout
	s.WriteTimeout = discoveryTimeout
	s.MaxHeaderBytes = discoveryMaxHeaderSize
	r.discovery[ns] = s
	r.running.Go(func() { _ = s.Serve(netutil.LimitListener(l, discoveryConnections)) })
	return nil
}

func (s *discoveryServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	client := s.resolver.table.Load().ClientIn(s.ns)
	if client == nil || client.Fetching() { // Traefik and Prometheus keep what they have
		http.Error(w, "not all workloads are known yet", http.StatusServiceUnavailable)
		return
	}

	documents, problems := s.current(client)
	switch document, found := documents[r.URL.Path]; {
	case found:
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(document)
	case r.URL.Path == "/problems":
		for _, p := range problems {
			fmt.Fprintln(w, p)
		}
	default:
		paths := strings.Join(slices.Sorted(maps.Keys(documents)), ", ")
		http.Error(w, fmt.Sprintf("not found; use %s or /problems", paths), http.StatusNotFound)
	}
}

// current returns the documents that the workload has asked for, by path.
func (s *discoveryServer) current(client *zone.Client) (documents map[string][]byte, problems []problem.Problem) {
	s.mu.Lock()
	defer s.mu.Unlock()

	isPrometheus := slices.ContainsFunc(client.Endpoints, zone.Endpoint.IsPrometheus)
	isUnchanged := client == s.client && !isPrometheus // nodes change without the table
	if isUnchanged || time.Since(s.builtAt) < discoveryCacheTime {
		return s.documents, s.problems
	}

	documents = map[string][]byte{}
	add := func(path string, document any) {
		documents[path], _ = json.Marshal(document) // cannot fail: only maps, lists and strings
	}
	readable := func(label string, hasLabel func(zone.Endpoint) bool) *zone.Client {
		limited, messages := client.Readable(label, hasLabel)
		omitted := problem.FromMessages(problem.InvalidLabel, problem.Subject{}, messages...)
		s.logNew("ignoring an image's label", omitted)
		problems = append(problems, omitted...)
		return limited
	}

	nodes := s.resolver.cfg.Nodes()
	if slices.ContainsFunc(client.Endpoints, zone.Endpoint.IsTraefik) {
		nodeName := func(id overlay.NodeID) string { return nodes[id].Name }
		routes, invalid := traefik.Routes(readable(zone.LabelProxy, zone.Endpoint.IsTraefik), nodeName)
		add("/traefik", routes)
		s.logNew("invalid Traefik labels", invalid)
		problems = append(problems, invalid...)
	}
	if isPrometheus {
		targets, messages := prometheus.Workloads(readable(zone.LabelDiscovery, zone.Endpoint.IsPrometheus), nodes)
		add("/prometheus", targets)
		if nodes != nil { // during startup, an empty list would remove Prometheus's targets
			add("/prometheus/nodes", prometheus.Nodes(nodes))
		}
		invalid := problem.FromMessages(problem.InvalidLabel, problem.Subject{}, messages...)
		s.logNew("invalid metrics labels", invalid)
		problems = append(problems, invalid...)
	}

	slices.SortFunc(problems, byText)
	s.client = client
	s.builtAt = time.Now()
	s.documents, s.problems = documents, problems
	return documents, problems
}

// logNew logs each problem when it first appears. The caller holds mu.
func (s *discoveryServer) logNew(message string, problems []problem.Problem) {
	for _, p := range problems {
		if _, logged := slices.BinarySearchFunc(s.problems, p, byText); !logged {
			s.resolver.cfg.Log.Warn(message, "problem", p.String())
		}
	}
}
