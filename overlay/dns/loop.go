package dns

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"net/netip"
	"time"

	msg "github.com/miekg/dns"
)

// LoopDomain is reserved for detecting forwarding loops. Each upstream resolver is periodically
// queried for a random name in it. If that query arrives here, the upstream forwards back to
// heddle, for example because it runs in a workload.
//
// It is outside heddle's domain, which the host's resolver may send here without causing a loop.
const LoopDomain = "heddle-loop.internal"

const (
	tokenBytes    = 16
	loopNameLen   = 2*tokenBytes + 1 + len(LoopDomain) + 1
	probeInterval = 30 * time.Second
)

// usable returns the servers that are not known to cause a loop.
func (s *Servers) usable() []netip.AddrPort {
	servers := s.load().servers
	s.mu.Lock()
	defer s.mu.Unlock()

	var usable []netip.AddrPort
	for _, server := range servers {
		if !s.loops[server] {
			usable = append(usable, server)
		}
	}
	return usable
}

// Probe implements Upstream. A probe is due when the servers have changed, and every 30 seconds
// while queries are being forwarded.
func (s *Servers) Probe() func(context.Context) {
	servers := s.load().servers
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.lastProbe) < probeInterval && !s.changed {
		return nil
	}

	s.lastProbe = time.Now()
	s.changed = false
	s.probeTargets = map[string]netip.AddrPort{}
	queries := map[netip.AddrPort][]byte{}
	for _, server := range servers {
		var token [tokenBytes]byte
		_, _ = rand.Read(token[:])
		name := hex.EncodeToString(token[:]) + "." + LoopDomain + "."
		q := new(msg.Msg).SetQuestion(name, msg.TypeTXT)
		if raw, err := q.Pack(); err == nil {
			s.probeTargets[name] = server
			queries[server] = raw
		}
	}

	return func(ctx context.Context) {
		for server, raw := range queries {
			_, _ = exchange(ctx, dialFromHost, server, raw) // the reply does not matter
		}
	}
}

// MarkLoop implements Upstream. The server that was probed with name is skipped until resolv.conf
// changes.
func (s *Servers) MarkLoop(name string) (netip.AddrPort, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	server, probed := s.probeTargets[name]
	if !probed || s.loops[server] {
		return server, false
	}
	s.loops[server] = true
	return server, true
}
