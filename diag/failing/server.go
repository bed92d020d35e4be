package failing

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay/problem"
)

const (
	minUnread = 3 // connections
	unreadAge = 20 * time.Second
	// stuckAge is how long patient clients may wait behind one slow request before that is an outage.
	stuckAge = 45 * time.Second
)

// server notices a workload that has stopped reading its requests. Its kernel still acknowledges them, so
// its clients see no failure.
type server struct {
	hasSent     bool // data, in the last round
	listed      time.Time
	isSuspected bool // the last listing had unread requests
	hang        *hang
}

// hang describes the requests that wait at one port.
type hang struct {
	since     time.Time
	place     Place
	addr      netip.Addr
	port      uint16
	clients   []problem.Subject
	isFailing bool // a client has given up, or has waited for stuckAge
}

// count returns how much the sockets need to be listed.
func (s *server) count(now time.Time, totals, growth datapath.TCPCounters) Urgency {
	hadSent := s.hasSent
	s.hasSent = growth.SentData > 0

	hasUnanswered := growth.Accepted > growth.SentData
	isSilent := !s.hasSent && totals.Accepted > 0 && totals.Established >= minUnread
	switch pause := now.Sub(s.listed); {
	case s.isSuspected:
		return Suspected
	case (hasUnanswered || isSilent) && hadSent && !s.hasSent && pause > Interval:
		return Suspected
	case hasUnanswered && pause >= 3*Interval, isSilent && growth.Received > 0 && pause >= 2*minRest:
		return Routine // a TCP health check or a keepalive looks the same
	}
	return Needless
}

// observe looks for a port at which workloads' requests stay unread, and none is answered.
func (s *server) observe(now time.Time, sockets []datapath.TCPSocket, c Client) {
	waiting, isAnswering := map[uint16][]datapath.TCPSocket{}, map[uint16]bool{}
	for _, socket := range sockets {
		if !socket.IsInbound {
			continue
		}
		port := socket.Local.Port()
		isAnswering[port] = isAnswering[port] || socket.HasSent && socket.SinceSent < unreadAge

		// A server may leak the connections that it has served, with their last bytes.
		isRequest := socket.Unread > 0 && (socket.State == datapath.Open || !socket.HasSent)
		isCurrent := socket.SinceReceived < streakLifetime || s.hang != nil && socket.State == datapath.Open
		if !isRequest || !isCurrent {
			continue
		}
		if peer, _ := c.Locate(socket.Peer.Addr()); peer.Holder.Workload != "" {
			waiting[port] = append(waiting[port], socket)
		}
	}

	earlier := s.hang
	s.listed, s.hang = now, nil
	s.isSuspected = false
	for _, port := range slices.Sorted(maps.Keys(waiting)) {
		old := slices.DeleteFunc(waiting[port], func(socket datapath.TCPSocket) bool { return socket.SinceReceived < unreadAge })
		s.isSuspected = s.isSuspected || !s.hasSent || !isAnswering[port]
		if len(old) >= minUnread && !isAnswering[port] && s.hang == nil {
			s.hang = describeHang(now.Add(-unreadAge), old, c.Locate)
		}
	}
	if s.hang != nil && earlier != nil {
		s.hang.since = earlier.since
	}
}

func describeHang(since time.Time, requests []datapath.TCPSocket, locate func(netip.Addr) (Place, bool)) *hang {
	h := &hang{since: since, addr: requests[0].Local.Addr(), port: requests[0].Local.Port()}
	h.place, _ = locate(h.addr)
	for _, r := range requests {
		h.isFailing = h.isFailing || r.State == datapath.Closing || r.SinceReceived >= stuckAge
		peer, _ := locate(r.Peer.Addr())
		h.clients = append(h.clients, problem.WorkloadOn(peer.Holder.Workload, peer.Holder.Node))
	}
	return h
}

// verdict returns the finding for a workload on a node.
func (h *hang) verdict(c Client, node string) (_ verdict, isReported bool) {
	t, n := target{destination{h.place.Network, h.place.Name}, h.port}, c.network(h.place.Network)
	need := c.needOf(t, h.addr, true)
	if h.place.Name == "" || need == optional {
		return verdict{}, false
	}

	severity := problem.Warning
	if h.isFailing && need != unlisted {
		severity = problem.Outage
	}
	return verdict{
		target: t, severity: severity, since: h.since, clients: h.clients, optional: n.Optional,
		mayBeIntended: severity != problem.Outage && need < required,
		Explanation: Explanation{
			Cause:   problem.CauseHolderDown,
			Reason:  fmt.Sprintf("%s on %s hangs, and has left at least %d requests unread for over %.0f seconds", c.Name, node, minUnread, unreadAge.Seconds()),
			Remedy:  fmt.Sprintf("read the log of %s on %s, and restart it unless it is paused or overloaded", c.Name, node),
			Holders: []problem.Subject{problem.WorkloadOn(c.Name, node)},
		},
	}, true
}
