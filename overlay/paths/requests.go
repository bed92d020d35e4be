package paths

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
)

const (
	// addressTimeout covers the TCP and TLS handshakes with a distant peer whose round trip is not
	// known yet.
	addressTimeout = 2 * time.Second

	// A search for a relay asks the members that are relays already, the preferred ones, and some others.
	otherRelayCandidates = 3
	// maxChosenRelays keeps a NATed node from connecting to each of its peers when it loses its relays.
	maxChosenRelays = 8
)

// request performs an action that waits for the network, and returns its reply.
func (p *Paths) request(ctx context.Context, id overlay.NodeID, action pair.Action) pair.Event {
	switch a := action.(type) {
	case pair.Ask:
		return a.Reply(p.gossip.Ask(ctx, id, a.Way, a.Through))
	case pair.Prove:
		return a.Reply(pair.Proof{Result: p.prove(ctx, id, a), RoundTrip: p.Trips.To(id)})
	case pair.LookUp:
		return a.Reply(p.lookUp(ctx, a.Host))
	case pair.FindRelay:
		return a.Reply(p.findRelay(ctx, id, a))
	case pair.FetchRecord:
		if members := p.relayCandidates([]overlay.NodeID{id}); len(members) > 0 {
			p.gossip.FetchRecords(ctx, members[rand.N(len(members))])
		}
		return a.Reply(struct{}{})
	}
	panic(fmt.Sprintf("paths: unknown action %T", action))
}

func (p *Paths) prove(ctx context.Context, id overlay.NodeID, at pair.Prove) pair.Result {
	ctx, cancel := context.WithTimeout(ctx, addressTimeout+DialTrips*p.Trips.To(id))
	defer cancel()

	onControlPort := make(chan bool, 1)
	p.tasks.Go(func() {
		onControlPort <- at.Control.IsValid() && p.cfg.Control != nil && p.cfg.Control.Authenticate(ctx, id, at.Control) == nil
	})

	result := ResultOf(p.gossip.Authenticate(ctx, id, at.Gossip))
	if result != pair.Proven && <-onControlPort {
		return pair.ProvenControl
	}
	return result
}

func (p *Paths) findRelay(ctx context.Context, id overlay.NodeID, search pair.FindRelay) overlay.NodeID {
	if p.cfg.Control == nil {
		return ""
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	members := p.relayCandidates(append(search.Skip, id))
	replies := make([]chan bool, len(members))
	for i, member := range members {
		replies[i] = make(chan bool, 1)
		p.tasks.Go(func() { replies[i] <- p.gossip.Ask(ctx, id, pair.ByMember, member) })
	}
	for i, member := range members {
		if <-replies[i] {
			return member
		}
	}

	chosen := p.ChosenRelays()
	mayConnect := len(chosen) < maxChosenRelays || slices.Contains(chosen, id)
	if search.OrPeer && mayConnect && !slices.Contains(search.Skip, id) {
		return id
	}
	return ""
}

// relayCandidates returns some of the members that this node can connect to, best first. The others
// get their turn in later searches.
func (p *Paths) relayCandidates(skip []overlay.NodeID) (some []overlay.NodeID) {
	usable := slices.DeleteFunc(pair.RankRelays(p.cfg.Nodes()), func(id overlay.NodeID) bool {
		if id == p.cfg.Self || slices.Contains(skip, id) || p.gossip.IsSuspended(id) {
			return true
		}
		route := p.Pair(id)
		return !route.Negotiates() || !route.HasAddress()
	})

	chosen := p.ChosenRelays()
	others := len(usable) - overlay.MaxRelays
	for i, id := range usable {
		if i < overlay.MaxRelays || slices.Contains(chosen, id) || rand.N(others) < otherRelayCandidates {
			some = append(some, id)
		}
	}
	return some
}
