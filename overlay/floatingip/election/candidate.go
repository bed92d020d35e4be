package election

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
)

// SendFunc sends a request to a manager.
type SendFunc func(context.Context, overlay.NodeID, Request) (Votes, error)

// Candidate is a node's side of the election. It is safe for concurrent use.
type Candidate struct {
	// Won is signaled when the node is elected for an address.
	Won wake.Signal

	send    SendFunc
	changed wake.Signal

	mu        sync.Mutex
	managers  []overlay.NodeID
	inFlight  map[overlay.NodeID]int // requests in flight
	number    int64                  // of the latest request
	campaigns map[netip.Addr]*campaign
}

// campaign is a node's election state for one address.
type campaign struct {
	bid           Bid
	votes         map[overlay.NodeID]time.Time // expiry of each manager's vote
	after         int64                        // only votes for later request numbers count
	minoritySince time.Time                    // since when it has had votes but no majority
	yieldUntil    time.Time                    // until when it declines votes
	response      received[Vote]
}

// NewCandidate returns a Candidate with no bids.
func NewCandidate(send SendFunc) *Candidate {
	return &Candidate{
		Won:       wake.New(),
		send:      send,
		changed:   wake.New(),
		inFlight:  map[overlay.NodeID]int{},
		number:    time.Now().UnixNano(),
		campaigns: map[netip.Addr]*campaign{},
	}
}

// Bid sets the bids to send to the managers. Once it returns, the node is not elected for any
// address that it is not a candidate for.
func (c *Candidate) Bid(state *overlay.ClusterState, bids map[netip.Addr]Bid) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if managers := managersOf(state); !slices.Equal(managers, c.managers) {
		c.managers = managers
		for _, camp := range c.campaigns {
			camp.dropVotes(c.number)
		}
	}

	maps.DeleteFunc(c.campaigns, func(a netip.Addr, _ *campaign) bool {
		_, ok := bids[a]
		return !ok
	})

	for addr, bid := range bids {
		camp, existed := c.campaigns[addr]
		if !existed {
			camp = &campaign{votes: map[overlay.NodeID]time.Time{}, after: c.number}
			c.campaigns[addr] = camp
		}
		if camp.bid.Candidate && !bid.Candidate {
			camp.dropVotes(c.number)
		}

		camp.bid.SinceActive = bid.SinceActive // it always changes, and needs no new request
		if !existed || camp.bid != bid {
			camp.bid = bid
			c.changed.Send()
		}
	}
}

// dropVotes discards the current votes and those in flight.
func (camp *campaign) dropVotes(number int64) {
	clear(camp.votes)
	camp.after = number
	camp.minoritySince = time.Time{}
}

// Elected reports whether the node may answer for an address right now. It also returns the
// managers' latest response.
func (c *Candidate) Elected(a netip.Addr) (bool, Vote) {
	c.mu.Lock()
	defer c.mu.Unlock()
	camp := c.campaigns[a]
	if camp == nil || time.Since(camp.response.at) > bidTTL {
		return false, Vote{}
	}
	return c.hasMajority(camp), camp.response.value
}

// hasMajority drops the expired votes, and reports whether the rest are a majority. The caller holds c.mu.
func (c *Candidate) hasMajority(camp *campaign) bool {
	now := time.Now()
	maps.DeleteFunc(camp.votes, func(_ overlay.NodeID, until time.Time) bool {
		return !now.Before(until)
	})
	return 2*len(camp.votes) > len(c.managers)
}

// Run requests votes until ctx is done. It then returns all votes, so that the next node need not
// wait for them to expire.
func (c *Candidate) Run(ctx context.Context) error {
	var requests sync.WaitGroup
	reqCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()

	for ctx.Err() == nil {
		var timer <-chan time.Time
		if wait := c.requestVotes(reqCtx, &requests); wait > 0 {
			timer = time.After(wait)
		}
		select {
		case <-ctx.Done():
		case <-timer:
		case <-c.changed:
		}
	}

	c.mu.Lock()
	for _, camp := range c.campaigns {
		camp.bid.Candidate, camp.bid.Active = false, false
		camp.dropVotes(c.number)
	}
	c.mu.Unlock()

	c.requestVotes(reqCtx, &requests)
	defer time.AfterFunc(Tick, cancel).Stop()
	requests.Wait()
	return nil
}

// maxInFlight limits the concurrent requests to one manager. It is more than one so that a lost
// packet delays only its own request.
const maxInFlight = 4

// requestTimeout is longer than a vote is valid, because canceling a request closes its connection,
// and reconnecting would add load to a manager that is already slow.
const requestTimeout = 2 * time.Second

// requestVotes sends one request to each manager, and returns the delay until the next round. It returns
// 0 if there are no bids.
func (c *Candidate) requestVotes(ctx context.Context, requests *sync.WaitGroup) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.campaigns) == 0 {
		return 0
	}

	now := time.Now()
	wait := pollInterval(lastRank)
	r := Request{Managers: c.managers, Bids: map[netip.Addr]Bid{}}
	for addr, camp := range c.campaigns {
		r.Bids[addr] = c.bidOf(camp, now)
		switch {
		case !camp.minoritySince.IsZero():
			wait = Tick / 4
		case len(camp.votes) > 0:
			wait = min(wait, Tick)
		case camp.bid.Candidate:
			wait = min(wait, pollInterval(camp.response.value.Rank))
		}
	}

	c.number++
	r.Number = c.number
	for _, manager := range c.managers {
		if c.inFlight[manager] == maxInFlight {
			continue
		}
		c.inFlight[manager]++
		requests.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, requestTimeout)
			defer cancel()
			votes, _ := c.send(ctx, manager, r) // an error counts as no votes
			c.countVotes(manager, r.Number, now, votes)
		})
	}
	return wait
}

// pollInterval returns the interval between the requests of a standby node with the given rank.
func pollInterval(rank int) time.Duration { return Tick * time.Duration(max(1, 2*rank)) }

// bidOf returns the bid to send. If the vote is split, all nodes but the first in rank return their
// votes quickly. The first does so after a Term, because it may be unable to reach a majority.
func (c *Candidate) bidOf(camp *campaign, now time.Time) Bid {
	patience := Term
	if camp.response.value.Rank > 0 {
		patience = Tick / 2
	}

	elected := c.hasMajority(camp)
	switch {
	case elected || len(camp.votes) == 0:
		camp.minoritySince = time.Time{}
	case camp.minoritySince.IsZero():
		camp.minoritySince = now
	case now.Sub(camp.minoritySince) >= patience:
		camp.dropVotes(c.number)
		camp.yieldUntil = now.Add(Term)
	}

	bid := camp.bid
	bid.Yields = now.Before(camp.yieldUntil)
	bid.Active = bid.Active && elected
	return bid
}

// countVotes records a manager's response to the request that was sent at sentAt.
func (c *Candidate) countVotes(manager overlay.NodeID, number int64, sentAt time.Time, votes Votes) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.inFlight[manager]--

	for addr, vote := range votes {
		camp := c.campaigns[addr]
		if camp == nil || number <= camp.after {
			continue
		}

		wasElected := c.hasMajority(camp)
		if vote.Granted || !wasElected {
			camp.response = received[Vote]{value: vote, at: sentAt}
		}

		if until := sentAt.Add(voteValidity); vote.Granted && until.After(camp.votes[manager]) {
			if len(camp.votes) == 0 { // the next request may be scheduled for much later
				camp.minoritySince = time.Now()
				c.changed.Send()
			}
			camp.votes[manager] = until
		}

		if !wasElected && c.hasMajority(camp) {
			c.Won.Send()
		}
	}
}
