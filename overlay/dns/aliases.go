package dns

import (
	"context"
	"errors"
	"net/netip"
	"slices"

	msg "github.com/miekg/dns"

	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// asksForPublicRecord reports whether q is for a record that an alias leaves to the domain's own servers,
// such as MX or SOA. The types that would lead a client to other addresses stay with the alias.
func (q *query) asksForPublicRecord(client *zone.Client, name string) bool {
	switch q.Question[0].Qtype {
	case msg.TypeA, msg.TypeAAAA, msg.TypeANY, msg.TypeCNAME, msg.TypeHTTPS, msg.TypeSVCB:
		return false
	}
	return client.IsPublic(name)
}

// resolveForHost handles a name in a domain that the host routes to heddle. It ignores the names of
// workloads, which must not redirect the host's programs.
func (q *query) resolveForHost(r *msg.Msg, host *zone.Client, name string) (*msg.Msg, outcome) {
	q.isEmptyNonTerminal = host.IsService(name)
	if !q.isEmptyNonTerminal || q.asksForPublicRecord(host, name) {
		return nil, forward
	}

	q.fill(r, host, name)
	for _, rr := range r.Answer {
		rr.Header().Ttl = 0 // the host's cache would serve a removed alias to the workloads of other networks
	}
	return authoritative(r, false), replied
}

// HostRoutes returns the servers that the host's resolver would ask for a name without heddle, and reports
// whether it asks heddle instead.
type HostRoutes func(name string) (servers []netip.AddrPort, isRouted bool)

// WithHostRoutes lets the server forward around the host's resolver. Call it before serving.
func (s *Server) WithHostRoutes(routes HostRoutes) *Server {
	s.hostRoutes = routes
	return s
}

// aroundHostAliases returns an upstream whose answers never come from the host's aliases. Those belong to
// the host's networks, and a policy's DNS rule would open their addresses.
func (s *Server) aroundHostAliases(client *zone.Client, usual Upstream) Upstream {
	if s.hostRoutes == nil || !client.HostHasAliases() {
		return usual
	}
	return hostBypass{Upstream: usual, client: client, routes: s.hostRoutes}
}

// upstreamFor returns the upstream for a workload's external names.
func (s *Server) upstreamFor(client *zone.Client) Upstream {
	upstream := upstreamOf(client, s.upstream)
	if client.HostHasAliases() && len(client.OwnServers()) > 0 {
		return upstream
	}
	return s.aroundHostAliases(client, upstream)
}

type hostBypass struct {
	Upstream
	client *zone.Client
	routes HostRoutes
}

var errNoOtherServer = errors.New("no DNS server other than heddle's is known for the name")

func (b hostBypass) Forward(ctx context.Context, raw []byte, q *msg.Msg) ([]byte, error) {
	name := q.Question[0].Name
	if !b.client.Host && !b.isAlias(name) {
		reply, err := b.Upstream.Forward(ctx, raw, q)
		if err != nil || !b.leadsToAlias(reply) {
			return reply, err
		}
	}

	servers, isRouted := b.routes(canonical(name))
	if b.client.Host && !isRouted { // the host has its own resolvers, and may be one itself
		return new(msg.Msg).SetRcode(q, msg.RcodeRefused).Pack()
	}
	if len(servers) == 0 {
		return nil, errNoOtherServer
	}
	return forwardInOrder(ctx, dialFromHost, servers, raw, q)
}

func (b hostBypass) isAlias(name string) bool {
	name = canonical(name)
	if !b.client.IsHostAlias(name) {
		return false
	}
	_, isRouted := b.routes(name)
	return isRouted
}

// leadsToAlias reports whether the host's resolver may have followed a CNAME record to an alias.
func (b hostBypass) leadsToAlias(reply []byte) bool {
	var r msg.Msg
	return r.Unpack(reply) == nil && slices.ContainsFunc(r.Answer, func(rr msg.RR) bool {
		cname, ok := rr.(*msg.CNAME)
		return ok && b.isAlias(cname.Target)
	})
}
