package paths

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	lookupTimeout = 8 * time.Second
	// serverPatience is how long each name server gets before the next is asked too. Go would wait 5 s,
	// and start with the first one at every lookup.
	serverPatience = 500 * time.Millisecond
	maxNameServers = 3 // in resolv.conf
)

var errServerSkipped = errors.New("the name server is being asked already")

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// lookUp returns the addresses of a host name or a numeric address, in a stable order.
func (p *Paths) lookUp(ctx context.Context, host string) []netip.Addr {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()

	resolve := p.cfg.Resolve
	if resolve == nil {
		resolve = resolveAtAnyServer
	}
	addrs, err := resolve(ctx, host)
	if err != nil {
		p.cfg.Log.Debug("failed to resolve a node's name", "name", host, "err", err)
	}

	for i, a := range addrs {
		addrs[i] = a.Unmap()
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	return addrs
}

// resolveAtAnyServer returns the first addresses that a name server has for host. Only the ordinary
// lookup can fail it, because the later servers may not know private names. The caller must cancel ctx.
func resolveAtAnyServer(ctx context.Context, host string) ([]netip.Addr, error) {
	type result struct {
		addrs []netip.Addr
		err   error
	}
	results := make(chan result, maxNameServers)

	for skip := range maxNameServers {
		timer := time.AfterFunc(time.Duration(skip)*serverPatience, func() {
			resolver := net.Resolver{PreferGo: true, Dial: skipServers(skip)}
			if addrs, err := resolver.LookupNetIP(ctx, "ip", host); err == nil || skip == 0 {
				results <- result{addrs: addrs, err: err}
			}
		})
		defer timer.Stop()
	}

	first := <-results
	return first.addrs, first.err
}

// skipServers returns a dialer that refuses the first n servers, so that a resolver moves on at once.
func skipServers(n int) dialFunc {
	var mu sync.Mutex
	skipped := map[string]bool{}
	return func(ctx context.Context, network, server string) (net.Conn, error) {
		mu.Lock()
		if len(skipped) < n {
			skipped[server] = true
		}
		isSkipped := skipped[server]
		mu.Unlock()

		if isSkipped {
			return nil, errServerSkipped
		}
		return new(net.Dialer).DialContext(ctx, network, server)
	}
}
