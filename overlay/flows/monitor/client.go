//go:build linux

package monitor

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay/flows"
)

const (
	// An address stays open for its TTL within these limits. The minimum covers clients that
	// cache an answer for longer than its TTL.
	minOpen = time.Minute
	maxOpen = 7 * 24 * time.Hour
	// timeoutSlack is added to the kernel's timeout, so that a repeated query seldom has to renew it.
	timeoutSlack = 10 * time.Second

	maxAddrs   = 1024 // of one workload
	maxAliases = 256  // of one workload
)

// client holds the DNS answers that one local endpoint has received.
type client struct {
	mac     datapath.MAC
	addrs   map[netip.Addr]*address
	aliases map[string]alias // by CNAME target

	openedFor []string // the tags for which its addresses are open
}

// address is a resolved address. It is kept after its answers expire, to name the connections that
// are still established.
type address struct {
	names      map[string]time.Time // when each answer expires
	open       map[uint32]time.Time // when each element in the kernel expires, by datapath.NameID
	lastAnswer time.Time
	lastPacket time.Time // the last logged packet that passed
}

// alias is the name whose answer led to a CNAME target.
type alias struct {
	origin  string
	expires time.Time
}

func newClient(mac datapath.MAC) *client {
	return &client{mac: mac, addrs: map[netip.Addr]*address{}, aliases: map[string]alias{}}
}

// expiry returns when the address in an answer closes.
func expiry(now time.Time, ttl time.Duration) time.Time {
	return now.Add(min(max(ttl, minOpen), maxOpen))
}

// earliest returns the key of m that has the earliest time.
func earliest[K comparable, V any](m map[K]V, at func(V) time.Time) K {
	keys := slices.Collect(maps.Keys(m))
	return slices.MinFunc(keys, func(a, b K) int { return at(m[a]).Compare(at(m[b])) })
}

// remember records an answer. To stay within maxAddrs it may evict another address, and then returns
// the changes that close it.
func (c *client) remember(
	name string, ip netip.Addr, ttl time.Duration, now time.Time,
) (closed []datapath.ResolvedChange) {
	if c.addrs[ip] == nil {
		if len(c.addrs) == maxAddrs {
			oldest := earliest(c.addrs, func(a *address) time.Time { return later(a.lastAnswer, a.lastPacket) })
			closed = c.forget(oldest)
		}
		c.addrs[ip] = &address{names: map[string]time.Time{}, open: map[uint32]time.Time{}}
	}

	a := c.addrs[ip]
	if _, known := a.names[name]; !known && len(a.names) == flows.MaxNames {
		delete(a.names, earliest(a.names, func(t time.Time) time.Time { return t }))
	}
	a.lastAnswer = now
	a.names[name] = later(a.names[name], expiry(now, ttl))
	return closed
}

// forget removes an address, and returns the changes that close it.
func (c *client) forget(ip netip.Addr) (closed []datapath.ResolvedChange) {
	for id := range c.addrs[ip].open {
		key := datapath.ResolvedKey{Client: c.mac, Addr: ip, Name: id}
		closed = append(closed, datapath.ResolvedChange{ResolvedKey: key})
	}
	delete(c.addrs, ip)
	return closed
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// rememberAlias records that the answer for name led to target. A caching resolver in the workload
// may query the target next.
func (c *client) rememberAlias(name, target string, ttl time.Duration, now time.Time) {
	if _, known := c.aliases[target]; !known && len(c.aliases) == maxAliases {
		delete(c.aliases, earliest(c.aliases, func(a alias) time.Time { return a.expires }))
	}
	c.aliases[target] = alias{origin: name, expires: expiry(now, ttl)}
}

// origin returns the name whose answer led to name, or name itself. c may be nil.
func (c *client) origin(name string, now time.Time) string {
	if c != nil && now.Before(c.aliases[name].expires) {
		return c.aliases[name].origin
	}
	return name
}

// namesOf returns the sorted names that resolved to ip. If all answers have expired, it returns
// those names only if orExpired is set.
func (c *client) namesOf(ip netip.Addr, now time.Time, orExpired bool) (names []string) {
	a := c.addrs[ip]
	if a == nil {
		return nil
	}

	for name, until := range a.names {
		if now.Before(until) {
			names = append(names, name)
		}
	}
	if len(names) == 0 && orExpired {
		names = slices.Collect(maps.Keys(a.names))
	}
	slices.Sort(names)
	return names
}

// notePacket records that a packet to ip has passed.
func (c *client) notePacket(ip netip.Addr, now time.Time) {
	if a := c.addrs[ip]; a != nil {
		a.lastPacket = now
	}
}

// keepOpen returns the change that keeps an element in the kernel until at least the given time.
// It adds the element even if it should exist, in case the table was recreated.
func (a *address) keepOpen(key datapath.ResolvedKey, until, now time.Time) datapath.ResolvedChange {
	// An element that is unknown here may have been added before the daemon restarted.
	renew := a.open[key.Name].Before(until)
	if renew {
		a.open[key.Name] = until.Add(timeoutSlack)
	}
	return datapath.ResolvedChange{ResolvedKey: key, Timeout: a.open[key.Name].Sub(now), Renew: renew}
}
