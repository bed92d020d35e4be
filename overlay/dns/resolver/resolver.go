//go:build linux

// Package resolver is where workloads ask for names: it keeps the sockets at which they do, and the
// files that send them there. overlay/dns answers. Traefik asks here for its routes, too.
package resolver

import (
	"errors"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dhcp"
	"github.com/heddle-net/heddle/overlay/dns"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

const (
	dnsPort = 53
	// holdTime is how long questions wait in their sockets for the others' names, after a start.
	holdTime = time.Second
)

// Resolver has a socket of each kind at each gateway address of the node's networks, and the files
// that send workloads there. Its sockets outlive the daemon, so that what is asked meanwhile waits.
type Resolver struct {
	cfg    Config
	counts *dns.Counts
	server *dns.Server
	table  atomic.Pointer[zone.Table]

	mu        sync.Mutex
	listeners map[overlay.NetworkID]*listener
	proxies   map[datapath.NS]*routeServer
	files     resolvFiles
	dhcp      *dhcp.Server
	told      string // what failed last, so that it is told once
	served    sync.WaitGroup
}

// Config is what a resolver works with.
type Config struct {
	Kernel  *kernel.Kernel
	Servers *dns.Servers // the host's, which are asked for others' names
	Search  bool         // workloads search in the host's domains, too
	Store   *FDStore
	Log     *slog.Logger
}

// New makes a resolver, which has nothing to answer yet.
func New(c Config) *Resolver {
	counts := &dns.Counts{}
	return &Resolver{
		cfg: c, counts: counts, server: dns.NewServer(c.Servers, counts, c.Log),
		listeners: map[overlay.NetworkID]*listener{}, files: resolvFiles{dir: netnsEtc},
		dhcp: dhcp.NewServer(c.Kernel),
	}
}

// Zones are the networks of this node's workloads, with their names.
func (r *Resolver) Zones() map[overlay.NetworkID]*zone.Zone { return r.table.Load().Zones() }

// Questions are what workloads have asked for, and what became of it.
func (r *Resolver) Questions() dns.Questions { return r.counts.Questions() }

// Answer makes t what is answered from.
func (r *Resolver) Answer(t *zone.Table) {
	r.server.Answer(t)
	r.table.Store(t)
}

// Follow brings sockets and files in line with the newest table.
func (r *Resolver) Follow() {
	r.mu.Lock()
	defer r.mu.Unlock()
	t := r.table.Load()
	if t == nil {
		return
	}
	zones := t.Zones()
	var errs error
	inContainers, alone := containers(t), standalone(t)
	for id, l := range r.listeners {
		if inContainers[id] == nil && alone[id] == nil && zones[id] == nil {
			errs = errors.Join(errs, r.remove(l))
			delete(r.listeners, id)
		}
	}
	for id, z := range zones {
		if z.IsOnHostSegment() {
			continue // its gateway is the site's
		}
		var at []netip.Addr
		for _, s := range z.Subnets {
			at = append(at, s.Gateway)
		}
		err := r.listen(id, datapath.Namespace{Name: z.NamespaceName()}.NS(), at, z.Partial,
			r.forNetwork)
		errs = errors.Join(errs, err)
	}
	for id, a := range alone {
		err := r.listen(id, a.Namespace, a.Servers(), a.Partial(), r.forStandalone)
		errs = errors.Join(errs, err)
	}
	for id, a := range inContainers {
		at := []netip.Addr{dockerResolver.Addr()}
		errs = errors.Join(errs, r.listen(id, a.Namespace, at, a.Partial(), r.forContainer))
	}
	errs = errors.Join(errs, r.followProxies(t.Proxies("traefik")))
	var search []string
	if r.cfg.Search {
		search = r.cfg.Servers.Search()
	}
	errs = errors.Join(errs, r.dhcp.Follow(cards(t, search)))
	r.tell(errors.Join(errs, r.cfg.Store.rest(), r.files.write(t, search)))
}

// tell logs an error, once until there is another or none.
func (r *Resolver) tell(err error) {
	text := ""
	if err != nil {
		text = err.Error()
	}
	if text != r.told && err != nil {
		r.cfg.Log.Error("some workloads can't ask for names or routes; trying again", "err", err)
	}
	r.told = text
}

// Close ends the answering. What is asked from now on waits for the next daemon.
func (r *Resolver) Close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, l := range r.listeners {
		for _, s := range l.sockets {
			if s.packets != nil {
				_ = s.packets.SetReadDeadline(time.Unix(1, 0))
			} else {
				_ = s.streams.SetDeadline(time.Unix(1, 0))
			}
		}
	}
	_ = r.followProxies(nil)
	r.dhcp.Close()
	r.served.Wait()
	r.server.Close()
	for _, l := range r.listeners {
		if l.server != r.server {
			l.server.Close()
		}
		for _, s := range l.sockets {
			s.close()
		}
	}
}

// Clear takes away all that workloads could ask, as in a node that leaves its cluster.
func (r *Resolver) Clear() {
	r.Answer(&zone.Table{})
	r.Follow()
}
