//go:build !race

package gossip

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/hashicorp/memberlist"

	"github.com/heddle-net/heddle/overlay"
)

const green = overlay.NetworkID("22000000000000000000000000000000")

// scenario has three nodes: a receiver, a sender whose frames the test crafts, and a bystander. The
// sender has its own key and everything that others have signed.
type scenario struct {
	*sim
	receiver, sender, third *peer
	unacked                 []overlay.NodeID // peers that did not acknowledge the last push
}

func newScenario(t *testing.T) *scenario {
	w := newSim(t, 3)
	w.startStatic()
	s := &scenario{sim: w, receiver: w.peers[0], sender: w.peers[1], third: w.peers[2]}
	s.third.attach(0, 1)
	s.sender.attach(0)
	s.sender.stop()
	s.sender.host = w.lan.join(s.sender.Self, s.sender.host.at)
	s.receiver.SetParticipants(map[overlay.NetworkID][]overlay.NodeID{blue: w.all, green: nil}, nil)
	return s
}

// packet delivers a frame over UDP, where the sender is not authenticated.
func (s *scenario) packet(f frame) {
	f.V = frameVersion
	b, err := json.Marshal(f)
	if err != nil {
		s.t.Fatal(err)
	}
	delegate{s.receiver.Node}.NotifyMsg(b)
}

// stream opens a stream with the sender's key and sends the frames, waiting for a response after
// each.
func (s *scenario) stream(frames ...frame) {
	c, err := s.sender.host.Dial(context.Background(), hostPort(s.receiver.host.at), s.receiver.Self)
	if err != nil {
		s.t.Fatal(err)
	}
	defer c.Close()
	for _, f := range frames {
		_ = send(c, f)
		_, _ = receive(c)
	}
}

// records returns batches that claim a new endpoint for a node, signed by the sender, and that
// claim completeness up to made-up versions.
func (s *scenario) records(of *peer) []part {
	r := overlay.Record{
		V: 1, Place: testPlace, Network: blue, Owner: of.Self, Endpoint: "e7000000000000000000000000000000", Workload: "new", Incarnation: 1, Number: of.lastNumber + 1,
		MAC: overlay.MAC{2, 0, 0, 0, 0, 7}, IPs: []netip.Addr{addrAt(slices.Index(s.all, of.Self), 7)},
	}
	signed := record{Signed: mustSign(s.t, overlay.DomainRecord, keyFor(string(s.sender.Self)), r)}
	return []part{{Network: blue, Batches: []batch{
		{Owner: of.Self, UpTo: overlay.Version{Incarnation: 2, Number: 9}},
		{Owner: of.Self, UpTo: overlay.Version{Incarnation: 1, Number: 1 << 40}},
		{Owner: of.Self, Leases: []overlay.Signed{of.lease}, Records: []record{signed}},
	}}}
}

func (s *scenario) hasRecords(of *peer) bool {
	return slices.ContainsFunc(s.receiver.Claims(blue), func(c *overlay.Claim) bool { return c.Record.Owner == of.Self && c.Record.Workload == "new" })
}

// kinds lists every gossip frame kind and memberlist message. Each entry has a function that makes
// the sender claim something about a node, and one that reports whether the claim was accepted.
var kinds = []struct {
	name     string
	send     func(s *scenario, of *peer)
	accepted func(s *scenario, of *peer) bool
}{
	{kindPush + " in a packet", func(s *scenario, of *peer) {
		s.packet(frame{Kind: kindPush, From: of.Self, ID: 1, Networks: s.records(of)})
	}, (*scenario).hasRecords},
	{kindPush + " on a stream", func(s *scenario, of *peer) {
		s.stream(frame{Kind: kindPush, From: s.sender.Self, ID: 1, Networks: s.records(of)})
		s.stream(frame{Kind: kindPush, From: of.Self, ID: 1, Networks: s.records(of)})
	}, (*scenario).hasRecords},
	{kindAck, func(s *scenario, of *peer) {
		s.lan.partition(func(_, _ overlay.NodeID) bool { return true })
		time.AfterFunc(10*time.Millisecond, func() {
			id := s.receiver.lastPush(s.sender.Self)
			s.packet(frame{Kind: kindAck, From: of.Self, ID: id})
		})
		s.unacked = s.receiver.attach(0)
	}, func(s *scenario, of *peer) bool {
		return s.receiver.pushesTo(of) && !slices.Contains(s.unacked, of.Self)
	}},
	{kindNodes, func(s *scenario, of *peer) {
		signed := s.nodeRecord(slices.Index(s.all, of.Self))
		var r overlay.NodeRecord
		if err := signed.Record.Decode(overlay.DomainNodeRecord, &r); err != nil {
			s.t.Fatal(err)
		}
		r.Number, r.MTU = r.Number+1_000_000, 1234
		signed.Record = mustSign(s.t, overlay.DomainNodeRecord, keyFor(string(s.sender.Self)), r)
		out := mustSign(s.t, overlay.DomainRemoval, keyFor(string(s.sender.Self)), overlay.Removal{V: 1, Place: testPlace, Node: of.Self, Index: 9})
		f := frame{Kind: kindNodes, From: s.sender.Self, ID: 1, Nodes: []overlay.SignedNode{signed}, Removals: []overlay.Signed{out}}
		s.packet(f)
		s.stream(f)
	}, func(s *scenario, of *peer) bool { return s.receiver.Nodes()[of.Self].MTU == 1234 }},
	{kindAsk, func(s *scenario, of *peer) {
		l := mustSign(s.t, overlay.DomainLease, signingKey, overlay.Lease{V: 1, Place: testPlace, Network: green, Node: of.Self, Key: public(keyFor(string(of.Self))), Index: 3})
		s.stream(frame{Kind: kindAsk, From: of.Self, Networks: []part{{Network: green, Lease: &l}}})
		s.stream(frame{Kind: kindAsk, From: s.sender.Self, Networks: []part{{Network: green, Lease: &l}}})
	}, func(s *scenario, of *peer) bool {
		s.receiver.records.mu.Lock()
		defer s.receiver.records.mu.Unlock()
		return s.receiver.participants[green][of.Self]
	}},
	{kindGive + " after an ask", func(s *scenario, of *peer) {
		s.stream(frame{Kind: kindAsk, From: s.sender.Self}, frame{Kind: kindGive, From: s.sender.Self, Networks: s.records(of)})
	}, (*scenario).hasRecords},
	{kindGive + " in response to the receiver's ask", func(s *scenario, of *peer) {
		for _, from := range []overlay.NodeID{of.Self, s.sender.Self} {
			go func() { _ = s.receiver.exchange(context.Background(), s.sender.Self, time.Second) }()
			select {
			case c := <-s.sender.host.Exchanges():
				_, _ = receive(c)
				_ = send(c, frame{Kind: kindGive, From: from, Networks: s.records(of)})
				_, _ = receive(c)
				c.Close()
			case <-time.After(5 * time.Second): // no exchange is started with a removed node
			}
		}
	}, (*scenario).hasRecords},
	{"alive", func(s *scenario, of *peer) {
		c := memberlist.DefaultLANConfig()
		c.Name, c.Label, c.SecretKey, c.Transport, c.Logger = string(of.Self), "c1", make([]byte, 32), s.sender.host, log.New(&logBuffer{}, "", 0)
		c.AdvertiseAddr, c.AdvertisePort = s.sender.host.at.Addr().String(), int(s.sender.host.at.Port())
		list, err := memberlist.Create(c)
		if err != nil {
			s.t.Fatal(err)
		}
		defer list.Shutdown()
		_, _ = list.Join([]string{hostPort(s.receiver.host.at)})
	}, func(s *scenario, of *peer) bool {
		return slices.ContainsFunc(s.receiver.list.Members(), func(m *memberlist.Node) bool { return m.Name == string(of.Self) })
	}},
	{"dead", func(s *scenario, of *peer) {
		delegate{s.receiver.Node}.NotifyLeave(&memberlist.Node{Name: string(of.Self)})
		time.Sleep(3 * time.Second)
	}, func(s *scenario, of *peer) bool { return s.receiver.isSuspended(of.Self) }},
}

// pushesTo reports whether pushes need an acknowledgement from the node.
func (p *peer) pushesTo(of *peer) bool { return p.audience(blue)[of.Self] }

// A member is trusted only about itself, and a removed node not at all. Nothing that it sends
// changes what is known about a third node.
func TestMemberIsTrustedOnlyAboutItself(t *testing.T) {
	for _, kind := range kinds {
		for _, about := range []string{"itself", "another", "itself, removed", "another, removed"} {
			t.Run(kind.name+" about "+about, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := newScenario(t)
					defer s.stop()
					of := s.sender
					if about[0] == 'a' {
						of = s.third
					}
					if about != "itself" && about != "another" {
						if err := s.receiver.AddRemoval(mustSign(t, overlay.DomainRemoval, signingKey, overlay.Removal{V: 1, Place: testPlace, Node: s.sender.Self, Index: 9})); err != nil {
							t.Fatal(err)
						}
					}
					before := s.known(s.third)
					kind.send(s, of)
					synctest.Wait()
					time.Sleep(time.Second)
					if got := kind.accepted(s, of); got != (about == "itself") {
						t.Errorf("accepted = %v, want %v", got, !got)
					}
					if d := cmp.Diff(before, s.known(s.third), cmpopts.EquateComparable(netip.Addr{}, netip.AddrPort{})); d != "" {
						t.Errorf("the state of the third node changed:\n%s", d)
					}
				})
			})
		}
	}
}

// known returns everything that the receiver knows about a node.
func (s *scenario) known(of *peer) map[string]any {
	var endpoints []string
	for _, c := range s.receiver.Claims(blue) {
		if c.Record.Owner == of.Self {
			endpoints = append(endpoints, fmt.Sprint(c.Record.Workload, c.Record.IPs))
		}
	}
	_, out := s.receiver.Removals()[of.Self]
	return map[string]any{
		"endpoints": endpoints, "mark": s.receiver.mark(of.Self), "record": s.receiver.Nodes()[of.Self], "suspended": s.receiver.isSuspended(of.Self), "removed": out,
	}
}

// Members that are not in the cluster state are rejected, however many there are.
func TestUnknownMembersAreRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScenario(t)
		defer s.stop()
		for i := range 2000 {
			m := &memberlist.Node{Name: string(nodeID(1000 + i)), Addr: []byte{192, 168, 9, 9}, Port: 5378}
			if err := (delegate{s.receiver.Node}).NotifyAlive(m); overlay.KindOf(err) != overlay.Denied {
				t.Fatalf("member %d: %v", i, err)
			}
		}
	})
}
