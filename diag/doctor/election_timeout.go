//go:build linux

package doctor

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/tcpconn"
	"github.com/heddle-net/heddle/overlay"
)

// The election timeout in round trips. A heartbeat that TCP retransmits, or that needs a new connection,
// takes about three. The recommendation is higher, so that a slightly slower path does not repeat it.
const (
	minElectionTrips         = 4
	recommendedElectionTrips = 5
)

// Elections is the cluster's election timeout, and the path that it has to allow for.
type Elections struct {
	Timeout   time.Duration
	Farthest  string // the manager with the longest round trip from this one, or "" if none was measured
	RoundTrip time.Duration
}

// readElections measures the round trips to the other managers, if this node is a manager. It uses the
// kernel's time for a TCP handshake, because gossip's probes also count the delays of a busy daemon.
func (m *Membership) readElections(ctx context.Context) Elections {
	e := Elections{Timeout: cmp.Or(m.ClusterState.Params.ElectionTimeout, overlay.DefaultElectionTimeout)}
	self := m.self()
	if self.Role != overlay.Manager {
		return e
	}

	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, manager := range m.ClusterState.Managers() {
		if manager.ID == self.ID {
			continue
		}
		record, _ := m.Gossip.Record(manager.ID)
		wg.Go(func() {
			rtt := leastOfThree(func() time.Duration { return timeHandshake(ctx, cmp.Or(record.Control, manager.Control)) })

			mu.Lock()
			defer mu.Unlock()
			if rtt > e.RoundTrip {
				e.Farthest, e.RoundTrip = manager.Name, rtt
			}
		})
	}
	wg.Wait()
	return e
}

// leastOfThree returns the shortest of three concurrent measurements, because a lost packet adds a second to
// a handshake. It ignores those that return 0.
func leastOfThree(measure func() time.Duration) (least time.Duration) {
	const tries = 3
	results := make(chan time.Duration)
	for range tries {
		go func() { results <- measure() }()
	}
	for range tries {
		if rtt := <-results; rtt > 0 {
			least = min(cmp.Or(least, rtt), rtt)
		}
	}
	return least
}

// timeHandshake returns 0 if there is no connection. The check of the control port reports that.
func timeHandshake(ctx context.Context, to netip.AddrPort) time.Duration {
	var dialer net.Dialer
	conn, err := dialer.DialContext(ctx, "tcp", to.String())
	if err != nil {
		return 0
	}
	defer conn.Close()
	return tcpconn.RoundTrip(conn)
}

func electionTimeout(r Readings) findings {
	const name = "election timeout"
	e := r.Elections
	if e.Farthest == "" {
		return nil
	}
	if e.Timeout >= min(minElectionTrips*e.RoundTrip, overlay.MaxElectionTimeout) {
		return finding(name, overlay.Good, "", "%v is enough for the round trips between the managers", e.Timeout)
	}

	roundedUp := (recommendedElectionTrips*e.RoundTrip + time.Second - 1).Truncate(time.Second)
	return finding(name, overlay.Warning,
		"heddle update --election-timeout "+min(roundedUp, overlay.MaxElectionTimeout).String(),
		"%v is too short for the round trip of %v to manager %s: the managers may replace a healthy leader, and changes fail until they have a new one",
		e.Timeout, e.RoundTrip.Round(time.Millisecond), e.Farthest)
}
