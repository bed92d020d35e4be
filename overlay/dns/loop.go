package dns

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"net/netip"
	"time"

	msg "github.com/miekg/dns"

	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// LoopDomain is reserved for detecting forwarding loops. Each upstream resolver is periodically
// queried for a random name in it. If that query arrives here, the upstream forwards back to
// heddle, for example because it runs in a workload.
const LoopDomain = "loop." + zone.Domain

const (
	tokenBytes  = 16
	loopNameLen = 2*tokenBytes + 1 + len(LoopDomain) + 1
	probeEvery  = 30 * time.Second
)

// usable returns the servers that are not known to cause a loop.
func (s *Servers) usable() []netip.AddrPort {
	all := s.load().servers
	s.mu.Lock()
	defer s.mu.Unlock()
	var list []netip.AddrPort
	for _, at := range all {
		if !s.loops[at] {
			list = append(list, at)
		}
	}
	return list
}

// Probe implements Upstream. A probe is due when the servers have changed, and every 30 seconds
// while queries are being forwarded.
func (s *Servers) Probe() func(context.Context) {
	list := s.load().servers
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.probed) < probeEvery && !s.changed {
		return nil
	}
	s.probed, s.changed = time.Now(), false
	s.tokens = map[string]netip.AddrPort{}
	questions := map[netip.AddrPort][]byte{}
	for _, at := range list {
		var token [tokenBytes]byte
		_, _ = rand.Read(token[:])
		name := hex.EncodeToString(token[:]) + "." + LoopDomain + "."
		q := new(msg.Msg).SetQuestion(name, msg.TypeTXT)
		if raw, err := q.Pack(); err == nil {
			s.tokens[name], questions[at] = at, raw
		}
	}
	return func(ctx context.Context) {
		for at, raw := range questions {
			_, _ = exchange(ctx, dialTo, at, raw) // the reply does not matter
		}
	}
}

// MarkLoop implements Upstream. The server that was probed with name is skipped until resolv.conf
// changes.
func (s *Servers) MarkLoop(name string) (netip.AddrPort, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	at, probed := s.tokens[name]
	if !probed || s.loops[at] {
		return at, false
	}
	s.loops[at] = true
	return at, true
}
