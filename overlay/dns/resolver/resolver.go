//go:build linux

// Package resolver connects workloads to the DNS server in package dns. It manages the listening
// sockets and the resolv.conf files that point to them. It also runs DHCP for virtual machines and
// serves Traefik's routes and Prometheus's targets.
package resolver

import (
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dhcp"
	"github.com/heddle-net/heddle/overlay/dns"
	"github.com/heddle-net/heddle/overlay/dns/hostdns"
	"github.com/heddle-net/heddle/overlay/dns/resolvmount"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/observed"
	"github.com/heddle-net/heddle/overlay/services/prometheus"
)

const (
	dnsPort = 53
	// holdTime is how long queries wait in their sockets after a start for the other nodes'
	// records.
	holdTime = time.Second
)

// Resolver listens for UDP and TCP queries on each gateway address of the node's networks. Its
// sockets outlive the daemon, so queries are queued during a restart.
type Resolver struct {
	cfg    Config
	counts *dns.Counts
	server *dns.Server
	table  atomic.Pointer[zone.Table]

	hostLinks hostLinks

	mu        sync.Mutex
	listeners map[overlay.NetworkID]*listener
	discovery map[datapath.NS]*discoveryServer
	files     resolvFiles
	mounts    resolvmount.Keeper
	dhcp      *dhcp.Server
	lastError string // the last error that was logged
	completed inputs // of the last pass, if it left nothing to retry
	corrector corrector
	running   sync.WaitGroup

	warnNoFallback sync.Once
}

// Config configures a Resolver.
type Config struct {
	Kernel  *kernel.Kernel
	Servers *dns.Servers // the host's upstream resolvers
	Search  bool         // give workloads the host's search domains
	Store   *FDStore
	HostDNS *hostdns.Keeper
	Log     *slog.Logger

	Policies     Policies    // may be nil
	TableChanged wake.Signal // may be nil
	// Nodes returns the members of the cluster, or nil if this node is not one.
	Nodes func() map[overlay.NodeID]prometheus.Node
}

// Policies applies network policies to DNS, and logs flows by the names in the table.
type Policies interface {
	dns.Gate
	// SetTable must not block.
	SetTable(*zone.Table)
	// Sync is called with each SyncSockets, and reports whether it must be called again periodically.
	Sync() (again bool)
}

// New returns a Resolver with no table.
func New(c Config) *Resolver {
	counts := &dns.Counts{Search: c.Servers.Search} // engines pass them on, whatever c.Search says
	return &Resolver{
		cfg:       c,
		counts:    counts,
		server:    dns.NewServer(overridable(c.Servers), counts, c.Log).WithGate(c.Policies, c.Servers).WithHostRoutes(c.HostDNS.Routes),
		listeners: map[overlay.NetworkID]*listener{},
		discovery: map[datapath.NS]*discoveryServer{},
		files:     resolvFiles{dir: resolvmount.Dir},
		mounts:    resolvmount.Keeper{Log: c.Log},
		dhcp:      dhcp.NewServer(c.Kernel),
	}
}

// Zones returns the zones of this node's networks.
func (r *Resolver) Zones() map[overlay.NetworkID]*zone.Zone { return r.table.Load().Zones() }

// Table returns the latest table, which may be nil.
func (r *Resolver) Table() *zone.Table { return r.table.Load() }

// Stats returns the query statistics.
func (r *Resolver) Stats() dns.Stats { return r.counts.Stats() }

// TakeLookups returns each workload's address queries since the last call.
func (r *Resolver) TakeLookups() map[*zone.Client][]observed.Lookups {
	return r.counts.TakeLookups(r.table.Load())
}

// SetFormerNames sets the names that workloads have had, whose failed lookups are no policy's denials.
func (r *Resolver) SetFormerNames(names map[string]bool) { r.counts.FormerNames.Store(&names) }

// SetTable replaces the table that queries are answered from.
func (r *Resolver) SetTable(t *zone.Table) {
	if r.cfg.Policies != nil {
		r.cfg.Policies.SetTable(t)
	}
	r.cfg.HostDNS.SetLinks(t.HostLinks())
	r.server.SetTable(t)
	r.table.Store(t)
	r.cfg.TableChanged.Send()
}

// SyncSockets updates sockets and files to match the latest table. It reports whether it must be
// called again periodically, to check the sockets or to retry a failure.
func (r *Resolver) SyncSockets() (again bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	current := inputs{table: r.table.Load()}
	if current.table == nil {
		return false
	}
	again = r.cfg.Policies != nil && r.cfg.Policies.Sync()
	if r.cfg.Search {
		current.search = r.cfg.Servers.Search()
	}

	r.startCorrecting()
	if !r.isUnchanged(current) {
		r.completed = inputs{}
		if complete := r.update(current.table, current.search); !complete {
			return true
		}
		r.completed = current
	}
	return again || len(r.listeners)+len(r.files.written) > 0
}

// update runs one pass, and reports whether it left nothing to retry or to repeat. The caller holds
// mu.
func (r *Resolver) update(t *zone.Table, search []string) (complete bool) {
	allServing, errs := r.reconcileListeners(t)
	retryStandby := r.updateStandby(t)

	discoverers := t.Discoverers()
	nics := nicConfigs(t, search)
	errs = errors.Join(
		errs,
		r.reconcileDiscovery(discoverers),
		r.dhcp.Reconcile(nics),
		r.cfg.Store.RemoveUnclaimed(),
		r.files.write(t, search),
	)

	namespaces := slices.Collect(maps.Keys(r.files.written))
	errs = errors.Join(errs, r.mounts.Keep(namespaces))
	r.logError(errs)

	// The DHCP server repeats its router advertisements only when it is called.
	return errs == nil && allServing && !retryStandby && len(r.discovery) == len(discoverers) && len(nics) == 0
}

// reconcileListeners opens the listeners that t needs, and closes all others. The caller holds mu.
func (r *Resolver) reconcileListeners(t *zone.Table) (allServing bool, errs error) {
	zones := t.Zones()
	containers := containerClients(t)
	standalones := standaloneClients(t)
	podman := r.podmanListeners(t)
	for _, spec := range podman { // a namespace has only one redirect
		maps.DeleteFunc(standalones, func(_ overlay.NetworkID, c *zone.Client) bool { return c.Namespace == spec.ns })
	}
	for id, l := range r.listeners {
		if containers[id] == nil && standalones[id] == nil && podman[id] == nil && zones[id] == nil {
			errs = errors.Join(errs, r.closeListener(l))
			delete(r.listeners, id)
		}
	}

	allServing = true
	listen := func(spec listenerSpec) {
		errs = errors.Join(errs, r.listen(spec))
		if l := r.listeners[spec.id]; l == nil || !l.serving {
			allServing = false
		}
	}

	for id, z := range zones {
		if z.IsOnHostSegment() {
			continue // the gateway is an external router
		}
		var gateways []netip.Addr
		for _, s := range z.Subnets {
			gateways = append(gateways, s.Gateway)
		}
		listen(listenerSpec{
			id:       id,
			ns:       datapath.Namespace{Name: z.NamespaceName()}.NS(),
			addrs:    gateways,
			fetching: z.Fetching,
			create:   r.newNetworkListener,
		})
	}

	for _, spec := range podman {
		listen(*spec)
	}

	for id, client := range standalones {
		listen(listenerSpec{
			id:       id,
			ns:       client.Namespace,
			addrs:    client.Servers(),
			fetching: client.Fetching(),
			create:   r.newStandaloneListener,
		})
	}

	for id, client := range containers {
		listen(listenerSpec{
			id:       id,
			ns:       client.Namespace,
			addrs:    []netip.Addr{dockerResolver.Addr()},
			fetching: client.Fetching(),
			create:   r.newContainerListener,
		})
	}
	return allServing, errs
}

// logError logs err, unless the previous call had the same error.
func (r *Resolver) logError(err error) {
	if err == nil {
		r.lastError = ""
		return
	}

	if text := err.Error(); text != r.lastError {
		r.cfg.Log.Error("failed to set up DNS, DHCP or service discovery for some workloads; retrying", "err", err)
		r.lastError = text
	}
}

// Close stops serving. Later queries stay queued in the stored sockets for the next daemon.
func (r *Resolver) Close() {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.mounts.Close() // closing inotify is slow, so do it while queries are still answered
	r.updateFallbacks()
	r.finishCorrecting()
	r.stopIntercepting()
	if t := r.table.Load(); t != nil {
		r.updateStandby(t) // the host's resolvers may have changed
	}
	for _, l := range r.listeners {
		for _, s := range l.sockets {
			s.interrupt()
		}
	}
	_ = r.reconcileDiscovery(nil)
	r.dhcp.Close()
	r.running.Wait()
	r.server.Close()
	r.hostLinks.close()

	for _, l := range r.listeners {
		l.addrs.close()
		if l.server != r.server {
			l.server.Close()
		}
		for _, s := range l.sockets {
			s.close()
		}
	}
}

// Clear removes all sockets and files, for example when the node leaves its cluster.
func (r *Resolver) Clear() {
	r.SetTable(&zone.Table{})
	r.SyncSockets()
}
