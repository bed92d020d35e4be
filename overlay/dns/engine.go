package dns

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	msg "github.com/miekg/dns"

	"github.com/heddle-net/heddle/overlay/dns/zone"
)

const (
	podmanDomain = zone.PodmanDomain // Podman's resolver never forwards a name below it

	// These bound how long it is remembered that Docker does not know a name.
	minMissTime = 100 * time.Millisecond
	maxMissTime = time.Minute

	maxRemembered = 1024 // replies for each container
)

// Engine asks a container engine's resolver for its own names, in such a way that it cannot forward
// the query (decision 102). It is safe for concurrent use.
type Engine struct {
	Podman bool
	Dial   Dial
	// Servers returns the resolver's addresses. The first that responds is used.
	Servers func() []netip.AddrPort
	// Forwarders returns those of Servers that resolve external names. It is needed only for Podman.
	Forwarders func() []netip.AddrPort
	// Interfaces returns the container's addresses at this moment, by interface.
	Interfaces func() [][]netip.Prefix
	// HostChanged returns when the host's interfaces last changed, as they do when a container joins a
	// bridge. It is needed only for Docker.
	HostChanged func() time.Time

	mu      sync.Mutex
	replies map[msg.Question]engineReply
}

// engineReply is the resolver's latest reply to a question.
type engineReply struct {
	records []msg.RR
	asked   time.Time
	renames uint64 // as in observed.Engine
}

// isCurrentMiss reports whether the engine still does not know the name. It may register a name a little
// after the interface appears, so a miss lasts only as long as the host had been unchanged before it.
func (r engineReply) isCurrentMiss(now, hostChanged time.Time, renames uint64) bool {
	quiet := r.asked.Sub(hostChanged)
	isUnchanged := quiet >= 0 && r.renames == renames
	return len(r.records) == 0 && isUnchanged && now.Sub(r.asked) < min(max(quiet, minMissTime), maxMissTime)
}

// Container returns the client together with its engine's names. It is for use by one goroutine.
func (e *Engine) Container(ctx context.Context, client *zone.Client) zone.Container {
	interfaces := e.Interfaces()
	lookup := &engineLookup{engine: e, ctx: ctx, renames: client.Engine().Renames}
	c := zone.Container{Client: client, Interfaces: interfaces, Podman: e.Podman, Resolver: lookup}
	lookup.hasIPv6 = slices.ContainsFunc(slices.Concat(interfaces...), func(p netip.Prefix) bool { return p.Addr().Is6() })
	return c
}

// engineLookup implements zone.EngineResolver for the duration of one decision.
type engineLookup struct {
	engine   *Engine
	ctx      context.Context
	renames  uint64
	hasIPv6  bool
	isSilent bool // the resolver has failed to respond, and is not waited for again
}

func (l *engineLookup) Addrs(name string) (ips []netip.Addr) {
	if l.engine.Podman {
		name += "." + podmanDomain
	}
	records := l.ask(name+".", msg.TypeA)
	if l.hasIPv6 {
		records = slices.Concat(records, l.ask(name+".", msg.TypeAAAA))
	}

	for ip := range answerFor(canonical(name), records).Addrs {
		ips = append(ips, ip)
	}
	slices.SortFunc(ips, netip.Addr.Compare)
	return ips
}

func (l *engineLookup) Name(ip netip.Addr) string {
	reverse, _ := msg.ReverseAddr(ip.String())
	for _, rr := range l.ask(reverse, msg.TypePTR) {
		if ptr, ok := rr.(*msg.PTR); ok {
			return strings.TrimSuffix(ptr.Ptr, ".")
		}
	}
	return ""
}

// ask returns the engine's records. While the engine is down, names keep their last meaning.
func (l *engineLookup) ask(name string, qtype uint16) []msg.RR {
	e := l.engine
	question := msg.Question{Name: name, Qtype: qtype, Qclass: msg.ClassINET}
	e.mu.Lock()
	last := e.replies[question]
	e.mu.Unlock()

	// Docker logs each query that it fails to forward.
	if l.isSilent || !e.Podman && last.isCurrentMiss(time.Now(), e.HostChanged(), l.renames) {
		return last.records
	}

	asked := time.Now()
	records, responded := e.query(l.ctx, question)
	if !responded {
		l.isSilent = true
		return last.records
	}

	e.mu.Lock()
	defer e.mu.Unlock()
	if e.replies == nil || len(e.replies) >= maxRemembered {
		e.replies = map[msg.Question]engineReply{}
	}
	e.replies[question] = engineReply{records: records, asked: asked, renames: l.renames}
	return records
}

func (e *Engine) query(ctx context.Context, question msg.Question) (records []msg.RR, responded bool) {
	q := &msg.Msg{Question: []msg.Question{question}}
	q.SetEdns0(maxUDPSize, false)
	if !e.Podman {
		// Docker ignores the RD bit, but cannot forward a query with a TSIG record, whose key it lacks.
		q.SetTsig(zone.Domain+".", msg.HmacSHA256, 0, 0)
	}
	raw, err := q.Pack()
	if err != nil {
		return nil, true // the name is too long to be the engine's
	}

	for _, server := range e.Servers() {
		var r msg.Msg
		if reply, err := exchange(ctx, e.Dial, server, raw); err == nil && r.Unpack(reply) == nil {
			return r.Answer, true
		}
	}
	return nil, false
}

// Before returns an Upstream that prefers Podman's resolver, which knows the --dns of the container and of
// its bridges.
func (e *Engine) Before(host Upstream) Upstream { return podmanUpstream{Upstream: host, engine: e} }

type podmanUpstream struct {
	Upstream
	engine *Engine
}

func (p podmanUpstream) Forward(ctx context.Context, raw []byte, q *msg.Msg) ([]byte, error) {
	if servers := p.engine.Forwarders(); len(servers) > 0 {
		return Chained{Addr: servers[0], Dial: p.engine.Dial}.Forward(ctx, raw, q)
	}
	return p.Upstream.Forward(ctx, raw, q)
}

// givesEgress reports whether a client resolves external names only because of a bridge of Podman. e may be nil.
func (e *Engine) givesEgress(c *zone.Client) bool {
	return e != nil && e.Podman && c.Internal() && len(e.Forwarders()) > 0
}
