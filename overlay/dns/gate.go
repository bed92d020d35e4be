package dns

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"time"

	msg "github.com/miekg/dns"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// Gate applies network policies to forwarded queries. It is called only for workloads in a network
// with a policy, and must be safe for concurrent use. Names are in lower case, without a final dot.
type Gate interface {
	// Admit decides what to do with a query.
	Admit(c *zone.Client, name string) Admission
	// Refused records that an external name was not resolved because of Admit's decision.
	Refused(c *zone.Client, name string)
	// Resolved is called before the client receives an answer. If it fails, the client gets SERVFAIL.
	Resolved(c *zone.Client, name string, a Answer) error
}

// Admission is a Gate's decision about a query.
type Admission int

const (
	Refuse  Admission = iota // answer NXDOMAIN
	Forward                  // forward it as if there were no policy
	// ForwardFromHost bypasses a Chained resolver, because that sends its own queries from the
	// workload's namespace, where the policy drops them.
	ForwardFromHost
)

// Answer holds the records that answer a query, with their TTLs.
type Answer struct {
	Addrs   map[netip.Addr]time.Duration
	Aliases map[string]time.Duration // the targets of the CNAME records that lead to Addrs
}

const (
	maxAliases = 16  // length of a CNAME chain
	maxAddrs   = 256 // of one answer
	// chainedNameTimeout bounds the wait for a name that only a Chained resolver itself may answer.
	chainedNameTimeout = time.Second
)

// WithGate makes the server consult g, and use host for ForwardFromHost. Call it before serving.
func (s *Server) WithGate(g Gate, host Upstream) *Server {
	s.gate, s.hostUpstream = g, host
	return s
}

// isGated reports whether a policy applies to the client's external names. It does not apply to a
// device, which sends all its queries here but reaches the Internet outside the tunnel.
func isGated(c *zone.Client) bool {
	hasPolicy := slices.ContainsFunc(c.Zones(), func(z *zone.Zone) bool { return z.Policy != nil })
	isDevice := slices.ContainsFunc(c.Endpoints, func(e zone.Endpoint) bool { return e.Device })
	return hasPolicy && !isDevice
}

// RestrictsNames reports whether a policy may refuse external names to the only client of a server
// from NewServerInside.
func (s *Server) RestrictsNames() bool {
	client := s.onlyClient()
	if client == nil {
		return true
	}

	const root = "" // no dns: selector matches it
	return s.gate != nil && isGated(client) && s.gate.Admit(client, root) == Refuse
}

// forwardUnderPolicy is like forwardQuery, but consults the gate if the client is subject to a
// policy.
func (s *Server) forwardUnderPolicy(client *zone.Client, raw []byte, q *query) []byte {
	q.isForwarded = true
	if client.Host { // no policy applies to its own external traffic
		return s.forwardQuery(s.aroundHostAliases(client, s.upstream), raw, q)
	}
	if s.gate == nil || !isGated(client) {
		return s.forwardQuery(s.upstreamFor(client), raw, q)
	}

	name := canonical(q.Question[0].Name)
	admission := s.gate.Admit(client, name)
	resolved := func(a Answer) error { return s.gate.Resolved(client, name, a) }
	if admission == Forward {
		return s.forwardQuery(gatedUpstream{Upstream: s.upstreamFor(client), resolved: resolved}, raw, q)
	}

	// A single label may be the name of a container on one of Docker's own networks.
	if _, chained := s.upstream.(Chained); chained && !strings.Contains(name, ".") {
		reply := s.queryBriefly(gatedUpstream{Upstream: s.upstream, resolved: resolved}, raw, q)
		if reply != nil {
			return reply
		}
	}

	if admission == Refuse {
		if q.isEmptyNonTerminal {
			return q.emptyReply(msg.RcodeSuccess)
		}
		if q.isDenied = s.isExternal(client, name); q.isDenied {
			s.gate.Refused(client, name)
		}
		return q.emptyReply(msg.RcodeNameError) // REFUSED makes some resolvers wait and retry
	}
	return s.forwardQuery(gatedUpstream{Upstream: s.aroundHostAliases(client, s.hostUpstream), resolved: resolved}, raw, q)
}

// isExternal reports whether a refused name stands for a host outside, rather than for a workload that has
// gone. Resolvers go on to append each search domain to a workload's name.
func (s *Server) isExternal(client *zone.Client, name string) bool {
	stem := withoutSearchDomain(name, s.counts.searchDomains())
	if _, exists := client.Addrs(stem); exists || isNamedByPolicy(client, name) {
		return true
	}

	former := s.counts.FormerNames.Load()
	wasWorkloads := former != nil && (*former)[stem] || s.counts.lookups.wasLocal(client.Namespace, stem)
	return !wasWorkloads
}

// isNamedByPolicy reports whether a dns: selector matches a name, in a rule for any workload.
func isNamedByPolicy(client *zone.Client, name string) bool {
	matches := func(s overlay.Selector) bool { return s.MatchesName(name) }
	return slices.ContainsFunc(client.Zones(), func(z *zone.Zone) bool {
		return z.Policy != nil && slices.ContainsFunc(z.Policy.Allow, func(r overlay.PolicyRule) bool {
			return slices.ContainsFunc(r.To, matches)
		})
	})
}

// queryBriefly returns the upstream's reply if it knows the name within chainedNameTimeout, or nil.
func (s *Server) queryBriefly(upstream Upstream, raw []byte, q *query) []byte {
	ctx, cancel := context.WithTimeout(s.ctx, chainedNameTimeout)
	defer cancel()

	reply, err := upstream.Forward(ctx, raw, &q.Msg)
	if err != nil || rcodeOf(reply) != msg.RcodeSuccess || len(reply) > q.maxReplySize {
		return nil
	}
	return reply
}

// gatedUpstream is an Upstream that reports each answer before it returns it.
type gatedUpstream struct {
	Upstream
	resolved func(Answer) error
}

func (g gatedUpstream) Forward(ctx context.Context, raw []byte, q *msg.Msg) ([]byte, error) {
	reply, err := g.Upstream.Forward(ctx, raw, q)
	if err != nil {
		return reply, err
	}

	var r msg.Msg
	if r.Unpack(reply) != nil || r.Rcode != msg.RcodeSuccess || len(r.Answer) == 0 {
		return reply, nil
	}
	return reply, g.resolved(answerFor(canonical(q.Question[0].Name), r.Answer))
}

// answerFor follows the CNAME records from name, and returns the addresses along that chain. Records
// for any other name are ignored.
func answerFor(name string, records []msg.RR) Answer {
	result := Answer{Addrs: map[netip.Addr]time.Duration{}, Aliases: map[string]time.Duration{}}
	for range maxAliases + 1 {
		name = result.addRecordsOf(name, records)
		if name == "" {
			break
		}
	}
	return result
}

// addRecordsOf adds the addresses of name and its first CNAME record to a. It returns the target of
// that CNAME record, or "".
func (a Answer) addRecordsOf(name string, records []msg.RR) (target string) {
	for _, rr := range records {
		if canonical(rr.Header().Name) != name {
			continue
		}

		ttl := time.Duration(rr.Header().Ttl) * time.Second
		var ip netip.Addr
		switch rr := rr.(type) {
		case *msg.A:
			ip, _ = netip.AddrFromSlice(rr.A)
		case *msg.AAAA:
			ip, _ = netip.AddrFromSlice(rr.AAAA)
		case *msg.CNAME:
			if target == "" {
				target = canonical(rr.Target)
				a.Aliases[target] = ttl
			}
		}

		if ip.IsValid() && len(a.Addrs) < maxAddrs {
			a.Addrs[ip.Unmap()] = ttl
		}
	}
	return target
}

// canonical returns a name in lower case, without the final dot.
func canonical(name string) string { return strings.TrimSuffix(strings.ToLower(name), ".") }
