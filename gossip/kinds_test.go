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

// scene is a node that hears, one that speaks by hand, with its own key and all that the managers and
// others have signed, and a third one.
type scene struct {
	*world
	hears, speaks, third *peer
	silent               []overlay.NodeID // who did not acknowledge the last push
}

func newScene(t *testing.T) *scene {
	w := newWorld(t, 3)
	w.given()
	s := &scene{world: w, hears: w.peers[0], speaks: w.peers[1], third: w.peers[2]}
	s.third.attach(0, 1)
	s.speaks.attach(0)
	s.speaks.stop()
	s.speaks.host = w.lan.join(s.speaks.Self, s.speaks.host.at)
	s.hears.SetParticipants(map[overlay.NetworkID][]overlay.NodeID{blue: w.all, green: nil}, nil)
	return s
}

// packet is what any member can send: who it is from is what it says.
func (s *scene) packet(f frame) {
	f.V = version
	b, err := json.Marshal(f)
	if err != nil {
		s.t.Fatal(err)
	}
	delegate{s.hears.Node}.NotifyMsg(b)
}

// stream opens one with the speaker's key and says these frames, each but the first after an answer.
func (s *scene) stream(frames ...frame) {
	c, err := s.speaks.host.Dial(context.Background(), hostPort(s.hears.host.at), s.hears.Self)
	if err != nil {
		s.t.Fatal(err)
	}
	defer c.Close()
	for _, f := range frames {
		_ = send(c, f)
		_, _ = receive(c)
	}
}

// records claims a new endpoint for a node, signed by the speaker, and that all up to a number is said.
func (s *scene) records(of *peer) []part {
	r := overlay.Record{
		V: 1, Place: place, Network: blue, Owner: of.Self, Endpoint: "e7000000000000000000000000000000", Workload: "new", Incarnation: 1, Number: of.said + 1,
		MAC: overlay.MAC{2, 0, 0, 0, 0, 7}, IPs: []netip.Addr{addrAt(slices.Index(s.all, of.Self), 7)},
	}
	signed := record{Signed: state(s.t, overlay.DomainRecord, seed(string(s.speaks.Self)), r)}
	return []part{{Network: blue, Batches: []batch{
		{Owner: of.Self, UpTo: overlay.Version{Incarnation: 2, Number: 9}},
		{Owner: of.Self, UpTo: overlay.Version{Incarnation: 1, Number: 1 << 40}},
		{Owner: of.Self, Leases: []overlay.Signed{of.lease}, Records: []record{signed}},
	}}}
}

func (s *scene) hasRecords(of *peer) bool {
	return slices.ContainsFunc(s.hears.Claims(blue), func(c *overlay.Claim) bool { return c.Record.Owner == of.Self && c.Record.Workload == "new" })
}

// kinds are all frames of gossip, and the messages of membership under it: how the speaker says
// something of a node by one, and whether that is believed.
var kinds = []struct {
	name     string
	say      func(s *scene, of *peer)
	believed func(s *scene, of *peer) bool
}{
	{kindPush + " in a packet", func(s *scene, of *peer) {
		s.packet(frame{Kind: kindPush, From: of.Self, ID: 1, Networks: s.records(of)})
	}, (*scene).hasRecords},
	{kindPush + " on a stream", func(s *scene, of *peer) {
		s.stream(frame{Kind: kindPush, From: s.speaks.Self, ID: 1, Networks: s.records(of)})
		s.stream(frame{Kind: kindPush, From: of.Self, ID: 1, Networks: s.records(of)})
	}, (*scene).hasRecords},
	{kindAck, func(s *scene, of *peer) {
		s.lan.partition(func(_, _ overlay.NodeID) bool { return true })
		time.AfterFunc(10*time.Millisecond, func() {
			told := s.hears.lastPush(s.speaks.Self)
			s.packet(frame{Kind: kindAck, From: of.Self, ID: told})
		})
		s.silent = s.hears.attach(0)
	}, func(s *scene, of *peer) bool {
		return s.hears.waitedFor(of) && !slices.Contains(s.silent, of.Self)
	}},
	{kindNodes, func(s *scene, of *peer) {
		signed := s.describe(slices.Index(s.all, of.Self))
		var r overlay.NodeRecord
		if err := signed.Record.Decode(overlay.DomainNodeRecord, &r); err != nil {
			s.t.Fatal(err)
		}
		r.Number, r.MTU = r.Number+1_000_000, 1234
		signed.Record = state(s.t, overlay.DomainNodeRecord, seed(string(s.speaks.Self)), r)
		out := state(s.t, overlay.DomainRemoval, seed(string(s.speaks.Self)), overlay.Removal{V: 1, Place: place, Node: of.Self, Index: 9})
		f := frame{Kind: kindNodes, From: s.speaks.Self, ID: 1, Nodes: []overlay.SignedNode{signed}, Removals: []overlay.Signed{out}}
		s.packet(f)
		s.stream(f)
	}, func(s *scene, of *peer) bool { return s.hears.Nodes()[of.Self].MTU == 1234 }},
	{kindAsk, func(s *scene, of *peer) {
		l := state(s.t, overlay.DomainLease, sign, overlay.Lease{V: 1, Place: place, Network: green, Node: of.Self, Key: public(seed(string(of.Self))), Index: 3})
		s.stream(frame{Kind: kindAsk, From: of.Self, Networks: []part{{Network: green, Lease: &l}}})
		s.stream(frame{Kind: kindAsk, From: s.speaks.Self, Networks: []part{{Network: green, Lease: &l}}})
	}, func(s *scene, of *peer) bool {
		s.hears.records.mu.Lock()
		defer s.hears.records.mu.Unlock()
		return s.hears.follows[green][of.Self]
	}},
	{kindGive + " after an ask", func(s *scene, of *peer) {
		s.stream(frame{Kind: kindAsk, From: s.speaks.Self}, frame{Kind: kindGive, From: s.speaks.Self, Networks: s.records(of)})
	}, (*scene).hasRecords},
	{kindGive + " that was asked for", func(s *scene, of *peer) {
		for _, from := range []overlay.NodeID{of.Self, s.speaks.Self} {
			go func() { _ = s.hears.exchange(context.Background(), s.speaks.Self, time.Second) }()
			select {
			case c := <-s.speaks.host.Exchanges():
				_, _ = receive(c)
				_ = send(c, frame{Kind: kindGive, From: from, Networks: s.records(of)})
				_, _ = receive(c)
				c.Close()
			case <-time.After(5 * time.Second): // a removed node is not asked
			}
		}
	}, (*scene).hasRecords},
	{"alive", func(s *scene, of *peer) {
		c := memberlist.DefaultLANConfig()
		c.Name, c.Label, c.SecretKey, c.Transport, c.Logger = string(of.Self), "c1", make([]byte, 32), s.speaks.host, log.New(&notes{}, "", 0)
		c.AdvertiseAddr, c.AdvertisePort = s.speaks.host.at.Addr().String(), int(s.speaks.host.at.Port())
		list, err := memberlist.Create(c)
		if err != nil {
			s.t.Fatal(err)
		}
		defer list.Shutdown()
		_, _ = list.Join([]string{hostPort(s.hears.host.at)})
	}, func(s *scene, of *peer) bool {
		return slices.ContainsFunc(s.hears.list.Members(), func(m *memberlist.Node) bool { return m.Name == string(of.Self) })
	}},
	{"dead", func(s *scene, of *peer) {
		delegate{s.hears.Node}.NotifyLeave(&memberlist.Node{Name: string(of.Self)})
		time.Sleep(3 * time.Second)
	}, func(s *scene, of *peer) bool { return s.hears.suspends(of.Self) }},
}

// waitedFor says whether a push is to be acknowledged by a node.
func (p *peer) waitedFor(of *peer) bool { return p.audience(blue)[of.Self] }

// What a member says is believed of itself, and of nobody else; of a removed node nothing is. Whatever
// it says, what is known of a third one stays as it is.
func TestWhatAMemberCanSay(t *testing.T) {
	for _, kind := range kinds {
		for _, about := range []string{"itself", "another", "itself, removed", "another, removed"} {
			t.Run(kind.name+" about "+about, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := newScene(t)
					defer s.stop()
					of := s.speaks
					if about[0] == 'a' {
						of = s.third
					}
					if about != "itself" && about != "another" {
						if err := s.hears.AddRemoval(state(t, overlay.DomainRemoval, sign, overlay.Removal{V: 1, Place: place, Node: s.speaks.Self, Index: 9})); err != nil {
							t.Fatal(err)
						}
					}
					before := s.known(s.third)
					kind.say(s, of)
					synctest.Wait()
					time.Sleep(time.Second)
					if got := kind.believed(s, of); got != (about == "itself") {
						t.Errorf("believed: %v", got)
					}
					if d := cmp.Diff(before, s.known(s.third), cmpopts.EquateComparable(netip.Addr{}, netip.AddrPort{})); d != "" {
						t.Errorf("what is known of the third has changed:\n%s", d)
					}
				})
			})
		}
	}
}

// known is all that the hearing node goes by of another.
func (s *scene) known(of *peer) map[string]any {
	var endpoints []string
	for _, c := range s.hears.Claims(blue) {
		if c.Record.Owner == of.Self {
			endpoints = append(endpoints, fmt.Sprint(c.Record.Workload, c.Record.IPs))
		}
	}
	_, out := s.hears.Removals()[of.Self]
	return map[string]any{
		"endpoints": endpoints, "mark": s.hears.mark(of.Self), "record": s.hears.Nodes()[of.Self], "suspended": s.hears.suspends(of.Self), "removed": out,
	}
}

// However many members somebody invents, there are those that the managers know.
func TestInventedMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t)
		defer s.stop()
		for i := range 2000 {
			m := &memberlist.Node{Name: string(nodeID(1000 + i)), Addr: []byte{192, 168, 9, 9}, Port: 5378}
			if err := (delegate{s.hears.Node}).NotifyAlive(m); overlay.KindOf(err) != overlay.Denied {
				t.Fatalf("member %d: %v", i, err)
			}
		}
	})
}
