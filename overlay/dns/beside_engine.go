package dns

import (
	"context"
	"slices"
	"strings"
	"time"

	msg "github.com/miekg/dns"

	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/naming"
)

// WithEngine makes a container's server take the engine's own names into account. Call it before serving.
func (s *Server) WithEngine(e *Engine) *Server {
	s.engine = e
	return s
}

// Conflicts returns the names that are ambiguous for the server's container, if it has one.
func (s *Server) Conflicts(ctx context.Context, listed func() zone.BridgeNames) (workload string, _ []zone.Conflict) {
	client := s.onlyClient()
	if s.engine == nil || client == nil {
		return "", nil
	}

	container := s.engine.Container(ctx, client)
	var names zone.BridgeNames
	if container.HasBridge() && !container.Podman {
		names = listed()
	}
	return client.Endpoints[0].Workload, container.Conflicts(names)
}

// answerBesideEngine is like the function answer, but leaves a query to finish if the engine may have the name.
func (s *Server) answerBesideEngine(client *zone.Client, raw []byte, udp bool) ([]byte, *query, outcome) {
	reply, q, action := answer(client, raw, udp)
	if s.engine == nil || action == drop || !s.needsEngine(client, q, action) {
		return reply, q, action
	}
	q.needsEngine, q.ownReply = true, reply
	return nil, q, forward
}

func (s *Server) needsEngine(client *zone.Client, q *query, action outcome) bool {
	if len(q.Question) == 0 {
		return false
	}
	if _, unsupported := q.unsupportedCode(); unsupported {
		return false
	}
	name, mayBeEngines := s.engineName(client, q)
	if !mayBeEngines {
		return false
	}

	container := zone.Container{Client: client, Interfaces: s.engine.Interfaces()}
	if !container.HasBridge() {
		return q.asksForAddress() && (client.AwaitsOrder(name) || client.AwaitsAlias(name))
	}

	// Docker's resolver gets a forwarded query anyway, unless a policy or an alias of the host intervenes.
	isEnforced := slices.ContainsFunc(client.Zones(), func(z *zone.Zone) bool { return z.Policy.Enforced() })
	if action == forward && !s.engine.Podman && !isEnforced && !client.IsHostAlias(name) {
		return false
	}
	if ip, isReverse := parseReverse(name); isReverse {
		return q.Question[0].Qtype == msg.TypePTR && container.IsOnBridge(ip)
	}
	return q.asksForAddress()
}

// engineName returns the name that the engine would look up for q. Podman lists heddle's search domain
// and its own in random order, so a single label must mean the same in both.
func (s *Server) engineName(client *zone.Client, q *query) (name string, ok bool) {
	name, inDomain := naming.TrimDomain(canonical(q.Question[0].Name))
	if inDomain {
		return name, s.engine.Podman && name != "" && !strings.Contains(name, ".")
	}
	name, _ = trimPodmanDomain(client, name)
	return name, name != "" && !strings.HasSuffix(name, LoopDomain)
}

// trimPodmanDomain removes Podman's domain from a name, if the client is one of its containers.
func trimPodmanDomain(client *zone.Client, name string) (short string, inDomain bool) {
	short, inDomain = strings.CutSuffix(name, "."+podmanDomain)
	if !inDomain || !client.IsPodman() {
		return name, false
	}
	return short, true
}

// finish returns the reply to a query that has to wait, for another server or for a container's start.
func (s *Server) finish(client *zone.Client, raw []byte, q *query) []byte {
	start := time.Now()
	if s.hold(client, q, start) {
		client = s.reload(client)
		q = s.answerAgain(client, raw, q.isUDP)
	}

	reply := q.ownReply
	if q.needsEngine {
		if r := s.resolveWithEngine(client, q); r != nil {
			reply = q.pack(authoritative(r, false))
		}
	}
	if reply == nil {
		reply = s.forwardUnderPolicy(client, raw, q)
	} else {
		s.counts.addLocal(start, reply)
	}
	s.countLookup(client, q, reply)
	return reply
}

// resolveWithEngine returns nil if none of the container's networks has the name.
func (s *Server) resolveWithEngine(client *zone.Client, q *query) *msg.Msg {
	container := s.engine.Container(s.ctx, client)
	name, _ := s.engineName(client, q)
	question, r := q.Question[0], q.newReply()

	if ip, isReverse := parseReverse(name); isReverse {
		target := container.Resolver.Name(ip)
		if target == "" {
			return nil
		}
		r.Answer = []msg.RR{&msg.PTR{Hdr: rrHeader(question.Name, msg.TypePTR, ttl), Ptr: target + "."}}
		return r
	}

	ips := container.Resolve(name)
	if len(ips) == 0 {
		return nil
	}
	r.Answer = appendAddrs(nil, question.Name, question.Qtype, ips)
	return r
}
