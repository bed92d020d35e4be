package floatingip

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/floatingip/election"
	"github.com/heddle-net/heddle/overlay/immutable"
)

// simulation runs nodes a and b and their manager in virtual time. Its mutex also guards the hosts.
type simulation struct {
	sync.Mutex
	t       *testing.T
	cluster *overlay.ClusterState
	down    bool // the manager is unreachable
	a, b    *host
}

func locked[T any](s *simulation, get func() T) T {
	s.Lock()
	defer s.Unlock()
	return get()
}

func (s *simulation) ClusterState() *overlay.ClusterState {
	return locked(s, func() *overlay.ClusterState { return s.cluster })
}

func (s *simulation) Await(ctx context.Context, _ func(*overlay.ClusterState) bool) error {
	<-ctx.Done()
	return ctx.Err()
}

// host is a fake Host that is also its own Responder.
type host struct {
	*simulation
	keeper               *Keeper
	own                  netip.Addr
	locateErr, acceptErr error
	probeErr             error
	conflict, flows      bool
	allowed              func() bool
	accepted             []datapath.Floating
}

func (h *host) Locate(netip.Addr, string) (datapath.Segment, error) {
	return datapath.Segment{LinkAddr: h.own}, locked(h.simulation, func() error { return h.locateErr })
}

func (h *host) Respond(_ netip.Addr, _ datapath.Segment, may func() bool) (datapath.Responder, error) {
	return locked(h.simulation, func() *host { h.allowed = may; return h }), nil
}

func (h *host) Accept(all []datapath.Floating) error {
	return locked(h.simulation, func() error { h.accepted = all; return h.acceptErr })
}

func (h *host) HasFlows(netip.Addr) (bool, error) {
	return locked(h.simulation, func() bool { return h.flows }), nil
}

func (h *host) Conflict() (datapath.MAC, bool) {
	return datapath.MAC{2, 5: 7}, locked(h.simulation, func() bool { return h.conflict })
}
func (*host) Accepted() ([]netip.Addr, error)             { return nil, nil }
func (*host) ForwardToPrevious([]datapath.Floating) error { return nil }
func (h *host) Probe() error                              { return locked(h.simulation, func() error { return h.probeErr }) }
func (*host) Announce() error                             { return nil }
func (*host) Close()                                      {}

// simulate runs test once a is the active node. The test holds the mutex, except while time passes.
func simulate(t *testing.T, test func(s *simulation)) {
	synctest.Test(t, func(t *testing.T) {
		s := &simulation{t: t, cluster: &overlay.ClusterState{
			Floating: []overlay.FloatingAddress{{Address: netip.MustParseAddr("192.0.2.50")}},
			Nodes:    map[overlay.NodeID]overlay.Node{"m": {Role: overlay.Manager}},
		}}
		s.Lock()
		defer s.Unlock()
		var voter election.Voter
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		start := func(id overlay.NodeID) *host {
			s.set(id, overlay.Active)
			c := election.NewCandidate(func(_ context.Context, _ overlay.NodeID, r election.Request) (election.Votes, error) {
				if locked(s, func() bool { return s.down }) {
					return nil, errors.New("down")
				}
				return voter.Vote(s.ClusterState(), id, r), nil
			})
			h := &host{simulation: s, own: netip.AddrFrom4([4]byte{192, 0, 2, id[0]})}
			h.keeper = &Keeper{Self: id, Cluster: s, Candidate: c, Host: h, Log: slog.New(slog.DiscardHandler)}
			running.Go(func() { _ = c.Run(t.Context()) })
			running.Go(func() { _ = h.keeper.Run(t.Context()) })
			return h
		}
		s.a = start("a")
		s.after(2*time.Second, "a")
		s.b = start("b")
		s.after(time.Second, "a")
		test(s)
	})
}

func (s *simulation) set(id overlay.NodeID, to overlay.Availability) {
	s.setNode(id, overlay.Node{Availability: to})
}

func (s *simulation) setNode(id overlay.NodeID, n overlay.Node) {
	f := *s.cluster
	f.Nodes = maps.Clone(f.Nodes)
	f.Nodes[id], s.cluster = n, &f
}

// useForEgress makes the floating IP the egress IP of a network. Like a worker without a lease, the
// nodes find the network only in the catalog.
func (s *simulation) useForEgress(n overlay.Network) {
	f := *s.cluster
	n.ID, n.Driver = "blue", overlay.DriverOverlay
	f.Catalog = immutable.Of(map[overlay.NetworkID]overlay.Network{n.ID: n})
	f.EgressIPs = []overlay.EgressIP{{Network: n.ID}}
	f.EgressIPs[0].Addresses, s.cluster = []netip.Addr{f.Floating[0].Address}, &f
}

// after advances time by d, and checks which node is then active.
func (s *simulation) after(d time.Duration, want overlay.NodeID) {
	s.t.Helper()
	s.Unlock()
	time.Sleep(d)
	synctest.Wait()
	s.Lock()
	var got overlay.NodeID
	for _, h := range []*host{s.a, s.b} {
		if h != nil && h.allowed != nil && h.allowed() {
			got += h.keeper.Self
		}
	}
	if got != want {
		s.t.Fatalf("the active node is %q, want %q", got, want)
	}
}

func (h *host) wantProblem(want string) {
	h.t.Helper()
	if got := fmt.Sprint(h.keeper.Problems()); !strings.Contains(got, want) || want == "" && got != "[]" {
		h.t.Errorf("the problems of %s are %q, want %q", h.keeper.Self, got, want)
	}
}

func TestDrainWaitsForStandbyAndConnections(t *testing.T) {
	simulate(t, func(s *simulation) {
		s.set("b", overlay.Pause)
		s.after(time.Second, "a")
		s.set("a", overlay.Drain)
		s.after(time.Second, "a")
		s.set("b", overlay.Active)
		s.a.flows = true
		s.after(time.Second, "b")
		if s.after(time.Minute, "b"); len(s.a.accepted) != 1 || s.b.accepted[0].Previous != s.a.own {
			s.t.Errorf("accepted addresses with connections: %v, %v", s.a.accepted, s.b.accepted)
		}
		s.a.flows = false
		if s.after(2*drainCheckInterval, "b"); len(s.a.accepted) != 0 || s.b.accepted[0].Previous.IsValid() {
			s.t.Errorf("accepted addresses without connections: %v, %v", s.a.accepted, s.b.accepted)
		}
	})
}

func TestLastActiveNodeAcceptsPacketsWithoutManagers(t *testing.T) {
	simulate(t, func(s *simulation) {
		s.down = true
		s.after(election.Term, "")
		if s.after(time.Minute, ""); len(s.a.accepted) != 1 {
			s.t.Error("the last active node stopped accepting packets")
		}
		s.a.wantProblem("majority of the managers")
		s.b.wantProblem("majority of the managers")
	})
}

func TestFailingNodeReleasesAddress(t *testing.T) {
	simulate(t, func(s *simulation) {
		s.a.locateErr = errors.New("eth1: no carrier")
		s.after(time.Second, "b")
		s.a.locateErr, s.b.acceptErr = nil, errors.New("no table")
		s.after(2*time.Second, "a")
		s.b.wantProblem("no table")
	})
}

func TestShortageKeepsAddressUntilItWouldExpire(t *testing.T) {
	simulate(t, func(s *simulation) {
		s.a.locateErr, s.a.acceptErr, s.a.probeErr = syscall.EMFILE, syscall.EMFILE, syscall.ENOBUFS
		s.after(15*time.Second, "a")
		s.after(10*time.Second, "b")
	})
}

func TestUnsentProbesDoNotRuleOutAConflict(t *testing.T) {
	simulate(t, func(s *simulation) {
		s.a.locateErr, s.b.probeErr = errors.New("eth1: down"), syscall.ENOBUFS
		s.after(2*time.Second, "")
		s.b.probeErr = nil
		s.after(time.Second, "b")
	})
}

func TestLaterAddressConflictIsReported(t *testing.T) {
	simulate(t, func(s *simulation) {
		s.a.conflict, s.b.conflict = true, true
		s.after(time.Second, "a")
		s.a.wantProblem("02:00:00:00:00:07")
		s.a.locateErr = errors.New("eth1: down")
		s.after(10*time.Second, "")
		s.b.conflict = false
		s.after(2*retryAfter, "b")
		s.b.wantProblem("")
	})
}

func TestEgressIPAvoidsNodeThatPolicyExcludes(t *testing.T) {
	simulate(t, func(s *simulation) {
		s.useForEgress(overlay.Network{Policy: &overlay.NetworkPolicy{Nodes: "zone=prod"}})
		s.after(time.Second, "a") // no node may join, but published ports still need the address
		s.setNode("b", overlay.Node{Availability: overlay.Active, Labels: map[string]string{"zone": "prod"}})
		s.after(time.Second, "b")
		s.b.locateErr = errors.New("eth1: no carrier")
		s.after(2*time.Second, "")
		s.useForEgress(overlay.Network{})
		s.after(2*time.Second, "a")
	})
}

func TestEgressIPAvoidsNATedNodeWithoutEncryption(t *testing.T) {
	simulate(t, func(s *simulation) {
		relayed := netip.AddrPortFrom(overlay.RelayedAddr("a"), 1)
		s.setNode("a", overlay.Node{Availability: overlay.Active, Control: relayed, Gossip: relayed})
		var n overlay.Network
		n.Encrypted = true
		s.useForEgress(n)
		s.after(time.Second, "a")
		s.useForEgress(overlay.Network{})
		s.after(time.Second, "b")
	})
}
