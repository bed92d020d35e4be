package dns

import (
	"bytes"
	"net/netip"
	"slices"
	"sync"
	"time"

	msg "github.com/miekg/dns"
)

const (
	maxRecentTime = time.Second
	maxRecent     = 64  // replies for each container
	maxRecentSize = 512 // of a query or a reply, in bytes
)

// Recent keeps one container's replies from Docker's resolver for up to a second, if asking again would
// give the same. It is safe for concurrent use.
type Recent struct {
	// Epoch returns the state of the host's containers, and whether it is known.
	Epoch func() (Epoch, bool)
	// MayBeRemote reports whether an address may be that of a container on another host, as in a Swarm
	// network. Its replacement does not change the Epoch.
	MayBeRemote func(netip.Addr) bool

	mu      sync.Mutex
	replies map[string]recentReply // by query, without its ID
}

// Epoch changes whenever one of Docker's names may have moved to another container.
type Epoch struct {
	HostChanged time.Time // as in Engine
	Renames     uint64    // as in observed.Engine
}

type recentReply struct {
	raw     []byte
	epoch   Epoch
	expires time.Time // zero if it must not be reused
}

// reply returns the recent reply to a query, with any ID, or else that of ask. r may be nil.
func (r *Recent) reply(query []byte, ask func() ([]byte, error)) ([]byte, error) {
	if r == nil || len(query) > maxRecentSize {
		return ask()
	}
	epoch, isKnown := r.Epoch()
	if !isKnown {
		return ask()
	}

	key, asked := string(query[2:]), time.Now()
	r.mu.Lock()
	last := r.replies[key]
	r.mu.Unlock()
	if last.epoch == epoch && asked.Before(last.expires) {
		return bytes.Clone(last.raw), nil
	}

	reply, err := ask()
	if err != nil || len(reply) > maxRecentSize {
		return reply, err
	}

	// A server may rotate single answers, so one must have come twice. Docker changes a name a little after
	// the interface, so a reply lasts only as long as the host had been unchanged before it.
	next := recentReply{raw: bytes.Clone(reply), epoch: epoch}
	if isRepeated := last.raw != nil && bytes.Equal(last.raw[2:], reply[2:]); isRepeated && r.isReusable(reply) {
		next.expires = asked.Add(min(asked.Sub(epoch.HostChanged), maxRecentTime))
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	if r.replies == nil || last.raw == nil && len(r.replies) >= maxRecent {
		r.replies = map[string]recentReply{}
	}
	r.replies[key] = next
	return reply, nil
}

// isReusable reports whether a reply has no TTL of 0, and no records whose order balances load.
func (r *Recent) isReusable(reply []byte) bool {
	var m msg.Msg
	if m.Unpack(reply) != nil || m.Rcode != msg.RcodeSuccess || m.Truncated || len(m.Question) != 1 {
		return false
	}

	for _, rr := range slices.Concat(m.Answer, m.Ns, m.Extra) {
		soa, isSOA := rr.(*msg.SOA)
		if rr.Header().Ttl == 0 && rr.Header().Rrtype != msg.TypeOPT || isSOA && soa.Minttl == 0 {
			return false
		}
	}
	for ip := range answerFor(canonical(m.Question[0].Name), m.Answer).Addrs {
		if r.MayBeRemote(ip) {
			return false
		}
	}
	return len(slices.DeleteFunc(m.Answer, func(rr msg.RR) bool { return rr.Header().Rrtype == msg.TypeCNAME })) <= 1
}
