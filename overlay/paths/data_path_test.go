package paths

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

const probedPeer overlay.NodeID = "bbbbbbbbbbbb"

var probedMAC = overlay.MAC{2, 0, 0, 0, 0, 1}

// fakeProbeSocket is a network whose peer replies after a millisecond.
type fakeProbeSocket struct {
	mu           sync.Mutex
	drops, fails bool
	lossy        []netip.Addr
	reply        func(uint64)
	traffic      chan []datapath.MAC
}

func (s *fakeProbeSocket) set(field *bool, value bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	*field = value
}

func (s *fakeProbeSocket) Send(to netip.Addr, token uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.fails {
		return errors.New("no route")
	}
	isLost := slices.Contains(s.lossy, to) && uint32(token)%3 == 0
	if reply := s.reply; !s.drops && !isLost {
		time.AfterFunc(time.Millisecond, func() { reply(token) })
	}
	return nil
}

func (s *fakeProbeSocket) Serve(ctx context.Context, reply func(uint64), traffic func([]datapath.MAC) bool) error {
	s.mu.Lock()
	s.reply = reply
	s.mu.Unlock()
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case macs := <-s.traffic:
			traffic(macs)
		}
	}
}

// proberTest is a node that shares the networks "blue" and "red" with one peer.
type proberTest struct {
	*Paths
	t         *testing.T
	view      plan.View
	blue, red *fakeProbeSocket
	states    []overlay.DataPathState
}

// noGossip knows no node, so no route is probed.
type noGossip struct{ Gossip }

func (noGossip) Published(overlay.NodeID) (overlay.NodeRecord, bool) {
	return overlay.NodeRecord{}, false
}
func (noGossip) IsMember(overlay.NodeID) bool { return false }
func (noGossip) Removed(overlay.NodeID) bool  { return false }

func newProberTest(t *testing.T) *proberTest {
	const self = "aaaaaaaaaaaa"
	p := &proberTest{t: t, blue: &fakeProbeSocket{traffic: make(chan []datapath.MAC)}, red: &fakeProbeSocket{}}
	p.view = plan.View{
		Self:     self,
		Nodes:    map[overlay.NodeID]overlay.NodeRecord{self: {}, probedPeer: {}},
		Numbers:  map[overlay.NodeID]uint32{self: 1, probedPeer: 2},
		Networks: map[overlay.NetworkID]plan.Network{},
	}
	for _, id := range []overlay.NetworkID{"blue", "red"} {
		n := plan.Network{Participants: []overlay.NodeID{self, probedPeer}}
		n.ID, n.Driver = id+"000000000000", overlay.DriverOverlay
		n.Remote = []*overlay.Claim{{Record: overlay.Record{Owner: probedPeer, MAC: probedMAC}}}
		p.view.Networks[id] = n
	}

	p.Paths = New(Config{
		Self: self,
		OpenProbeSocket: func(at datapath.ProbePoint) (datapath.ProbeSocket, error) {
			if at.Uplink.Name == plan.UplinkHostName("red") {
				return p.red, nil
			}
			return p.blue, nil
		},
		ReportDataPath: func(_ overlay.NodeID, _, after overlay.DataPath) { p.states = append(p.states, after.State) },
		Log:            slog.New(slog.DiscardHandler),
	})
	p.Attach(noGossip{})
	t.Cleanup(p.close)
	t.Cleanup(p.Stop)
	p.SetNetworks(p.view.ProbedNetworks(), nil)
	p.expect(time.Second)
	return p
}

func (p *proberTest) sendTraffic() { p.blue.traffic <- []datapath.MAC{datapath.MAC(probedMAC)} }

func (p *proberTest) changeNetworks(change func(*plan.Network)) {
	for id, n := range p.view.Networks {
		change(&n)
		p.view.Networks[id] = n
	}
	p.SetNetworks(p.view.ProbedNetworks(), nil)
}

// expect lets the loop run for a time, and checks the changes that it reports.
func (p *proberTest) expect(d time.Duration, want ...overlay.DataPathState) {
	p.t.Helper()
	time.Sleep(d)
	var states []overlay.DataPathState
	p.await(func(*loop) { states, p.states = p.states, nil })
	if !slices.Equal(states, want) {
		p.t.Fatalf("got the states %q, want %q", states, want)
	}
}

func TestProber(t *testing.T) {
	for name, play := range map[string]func(*proberTest){
		"probing ends after the traffic": func(p *proberTest) {
			p.sendTraffic()
			p.expect(11*time.Second, "working", "")
		},
		"a silent peer is probed until it returns": func(p *proberTest) {
			p.blue.set(&p.blue.drops, true)
			p.red.set(&p.red.drops, true)
			p.sendTraffic()
			p.expect(10*time.Minute, "silent")
			p.red.set(&p.red.drops, false)
			p.expect(5*time.Second, "working", "")
		},
		"the peer removes one network": func(p *proberTest) {
			p.sendTraffic()
			p.expect(time.Second, "working")
			p.blue.set(&p.blue.drops, true)
			p.expect(time.Minute, "")
		},
		"this node cannot send": func(p *proberTest) {
			p.blue.set(&p.blue.fails, true)
			p.red.set(&p.red.fails, true)
			p.sendTraffic()
			p.expect(time.Minute)
		},
		"a peer is watched until it has no endpoints": func(p *proberTest) {
			p.SetNetworks(p.view.ProbedNetworks(), map[overlay.NetworkID][]overlay.NodeID{"blue": {probedPeer}})
			p.expect(time.Minute, "working")
			p.blue.set(&p.blue.drops, true)
			p.red.set(&p.red.drops, true)
			p.expect(3*time.Second, "silent")
			p.changeNetworks(func(n *plan.Network) { n.Remote = nil })
			p.expect(time.Second, "")
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newProberTest(t)
				play(p)
				var next time.Time
				p.await(func(l *loop) { next = l.nextEcho })
				if !next.IsZero() || len(p.DataPaths()) > 0 {
					t.Errorf("the prober is not idle: next step at %v, verdicts %v", next, p.DataPaths())
				}
			})
		})
	}
}
