package dns

import (
	"cmp"
	"net/netip"
	"strings"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/naming"
)

// answer is like answerBesideEngine, but also leaves a query to finish if it may have to be held.
func (s *Server) answer(client *zone.Client, raw []byte, udp bool) ([]byte, *query, outcome) {
	reply, q, action := s.answerBesideEngine(client, raw, udp)
	if action != replied || !client.AwaitsPeers() {
		return reply, q, action
	}

	name, isLookup := q.hostName(client)
	mayBeHeld := isLookup && (client.IsUnannounced(name) || s.engine != nil && client.MayBeUnannounced(name))
	if !mayBeHeld {
		return reply, q, action
	}
	q.ownReply = reply
	return nil, q, forward
}

// answerAgain returns a query that was held, as a newer table leaves it to finish.
func (s *Server) answerAgain(client *zone.Client, raw []byte, udp bool) *query {
	reply, q, action := s.answerBesideEngine(client, raw, udp)
	if action == replied {
		q.ownReply = reply
	}
	return q
}

// hostName returns the name whose addresses q asks for, without heddle's or Podman's domain.
func (q *query) hostName(client *zone.Client) (name string, ok bool) {
	if len(q.Question) == 0 || !q.asksForAddress() {
		return "", false
	}
	if _, unsupported := q.unsupportedCode(); unsupported {
		return "", false
	}
	name, _ = naming.TrimDomain(canonical(q.Question[0].Name))
	name, _ = trimPodmanDomain(client, name)
	return name, name != "" && !strings.HasSuffix(name, LoopDomain)
}

// hold delays a starting container's lookup of its own name, and reports whether the query must be answered
// again. It waits for the peers to know the name, and for the labels of a possible standby. See DESIGN.md.
func (s *Server) hold(client *zone.Client, q *query, asked time.Time) bool {
	starts := startsOf(client)
	if len(starts) == 0 {
		return false
	}
	name, isLookup := q.hostName(client)
	if !isLookup {
		return false
	}

	needsPeers, needsLabels := client.IsUnannounced(name), false
	if s.engine != nil && !needsPeers {
		container := s.engine.Container(s.ctx, client)
		needsPeers = container.IsUnannouncedByEngine(name)
		needsLabels = q.needsEngine && container.MayBeStandby(name)
	}
	if !needsPeers && !needsLabels {
		return false
	}

	timeout := time.NewTimer(time.Until(earliestDeadline(starts, asked)))
	defer timeout.Stop()
	for {
		next := starts[0].NextTable() // first, so that no table is missed
		client = s.reload(client)
		mustWait := needsPeers && client.AwaitsPeers() || needsLabels && !client.HasLabels()
		if !mustWait {
			return true
		}

		select {
		case <-next:
		case <-timeout.C:
			return true
		case <-s.ctx.Done():
			return true
		}
	}
}

func startsOf(client *zone.Client) (starts []zone.Start) {
	for i := range client.Endpoints {
		if start := client.Endpoints[i].Start; start != nil {
			starts = append(starts, start)
		}
	}
	return starts
}

// earliestDeadline starts all clocks together, so that a container's networks share one hold.
func earliestDeadline(starts []zone.Start, asked time.Time) time.Time {
	earliest := starts[0].Deadline(asked)
	for _, start := range starts[1:] {
		if deadline := start.Deadline(asked); deadline.Before(earliest) {
			earliest = deadline
		}
	}
	return earliest
}

// reload returns a client from the newest table, or unchanged if that lacks it.
func (s *Server) reload(client *zone.Client) *zone.Client {
	if s.clientNS == (datapath.NS{}) {
		return cmp.Or(s.table.Load().ClientIn(client.Namespace), client)
	}
	return cmp.Or(s.client("", netip.Addr{}), client)
}
