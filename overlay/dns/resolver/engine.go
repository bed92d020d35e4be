//go:build linux

package resolver

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/overlay/dns"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// Conflicts returns the ambiguous names, each with the containers that it affects. It calls listed at
// most once.
func (r *Resolver) Conflicts(ctx context.Context, listed func() zone.BridgeNames) map[zone.Conflict][]string {
	r.mu.Lock()
	listeners := slices.Collect(maps.Values(r.listeners))
	r.mu.Unlock()

	listed = sync.OnceValue(listed)
	all := map[zone.Conflict][]string{}
	for _, l := range listeners {
		workload, conflicts := l.server.Conflicts(ctx, listed)
		for _, c := range conflicts {
			all[c] = append(all[c], workload)
		}
	}
	return all
}

// dockerEngine returns access to the names of Docker's resolver in a container.
func (r *Resolver) dockerEngine(addrs *liveAddrs, docker *dockerPorts) *dns.Engine {
	return &dns.Engine{
		Dial:        dockerDialer(addrs.ns, docker),
		Servers:     func() []netip.AddrPort { return []netip.AddrPort{dockerResolver} },
		Interfaces:  addrs.current,
		HostChanged: r.hostLinks.lastChange,
	}
}

// recentReplies returns the cache for the queries that a container sends to Docker's resolver.
func (r *Resolver) recentReplies(addrs *liveAddrs) *dns.Recent {
	return &dns.Recent{
		Epoch: func() (dns.Epoch, bool) {
			client := r.table.Load().ClientIn(addrs.ns)
			if client == nil || len(client.Engine().Networks) == 0 { // without Docker's API, renames go unnoticed
				return dns.Epoch{}, false
			}
			return dns.Epoch{HostChanged: r.hostLinks.lastChange(), Renames: client.Engine().Renames}, true
		},
		MayBeRemote: func(ip netip.Addr) bool {
			contains := func(p netip.Prefix) bool { return p.Contains(ip) }
			return slices.ContainsFunc(slices.Concat(addrs.current()...), contains) && !slices.ContainsFunc(r.hostLinks.subnets(), contains)
		},
	}
}

// liveAddrs has a container's addresses as they are when a query arrives. The agent's observation may
// be later than the first query.
type liveAddrs struct {
	ns datapath.NS

	mu          sync.Mutex
	changes     *netns.Changes // nil until the first query
	byInterface [][]netip.Prefix
	isRead      bool
	isClosed    bool
}

// current returns the addresses by interface. If they cannot be read, it returns the previous ones.
func (a *liveAddrs) current() [][]netip.Prefix {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.isClosed && (!a.isRead || a.changes.Occurred()) {
		a.isRead = a.read() == nil
	}
	return a.byInterface
}

func (a *liveAddrs) read() error {
	nsFile, err := netns.Open(a.ns.Path, a.ns.Inode)
	if err != nil {
		return err
	}
	defer nsFile.Close()

	return netns.Do(nsFile, func() (err error) {
		if a.changes == nil {
			if a.changes, err = netns.WatchChanges(unix.RTMGRP_IPV4_IFADDR | unix.RTMGRP_IPV6_IFADDR); err != nil {
				return err
			}
		}
		byInterface, err := addrsByInterface()
		if err == nil {
			a.byInterface = byInterface
		}
		return err
	})
}

// close releases the namespace. a may be nil.
func (a *liveAddrs) close() {
	if a == nil {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.isClosed = true
	a.changes.Close()
}

// addrsByInterface returns the global addresses in the calling thread's namespace, except on loopback.
func addrsByInterface() (all [][]netip.Prefix, err error) {
	interfaces, err := net.Interfaces()
	for _, i := range interfaces {
		if i.Flags&net.FlagLoopback != 0 {
			continue
		}
		addrs, err := i.Addrs()
		if err != nil {
			return nil, err
		}
		if prefixes := globalPrefixes(addrs); len(prefixes) > 0 {
			all = append(all, prefixes)
		}
	}
	return all, err
}

func globalPrefixes(addrs []net.Addr) (prefixes []netip.Prefix) {
	for _, addr := range addrs {
		if p, err := netip.ParsePrefix(addr.String()); err == nil && p.Addr().IsGlobalUnicast() {
			prefixes = append(prefixes, p)
		}
	}
	return prefixes
}

// hostLinks notices changes to the host's interfaces.
type hostLinks struct {
	mu       sync.Mutex
	changes  *netns.Changes // nil until the first use
	noticed  time.Time
	prefixes []netip.Prefix // nil until they are read after a change
}

// lastChange returns a time since which no interface has changed.
func (h *hostLinks) lastChange() time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.changes != nil && !h.changes.Occurred() {
		return h.noticed
	}

	if h.changes == nil {
		h.changes, _ = netns.WatchChanges(unix.RTMGRP_LINK) // until it succeeds, each call counts as a change
	}
	h.noticed, h.prefixes = time.Now(), nil
	return h.noticed
}

// subnets returns those in which the host has an address, as it has on Docker's bridges.
func (h *hostLinks) subnets() []netip.Prefix {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.prefixes == nil {
		addrs, _ := net.InterfaceAddrs() // without them, less is cached
		h.prefixes = globalPrefixes(addrs)
	}
	return h.prefixes
}

func (h *hostLinks) close() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.changes.Close()
}
