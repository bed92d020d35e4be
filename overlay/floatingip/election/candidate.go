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
	number    int64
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
func NewCandidate(ask SendFunc) *Candidate {
	return &Candidate{
		Won: wake.New(), send: ask, changed: wake.New(), number: time.Now().UnixNano(),
		inFlight: map[overlay.NodeID]int{}, campaigns: map[netip.Addr]*campaign{},
	}
}

// Bid sets the bids to send to the managers. Once it returns, the node is not elected for any
// address that it is not a candidate for.
func (c *Candidate) Bid(f *overlay.ClusterState, bids map[netip.Addr]Bid) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if managers := managersOf(f); !slices.Equal(managers, c.managers) {
		c.managers = managers
		for _, p := range c.campaigns {
			p.dropVotes(c.number)
		}
	}
	maps.DeleteFunc(c.campaigns, func(a netip.Addr, _ *campaign) bool {
		_, ok := bids[a]
		return !ok
	})
	for a, b := range bids {
		p, known := c.campaigns[a]
		if !known {
			p = &campaign{votes: map[overlay.NodeID]time.Time{}, after: c.number}
			c.campaigns[a] = p
		}
		if p.bid.Candidate && !b.Candidate {
			p.dropVotes(c.number)
		}
		if p.bid.SinceActive = b.SinceActive; !known || p.bid != b {
			p.bid = b
			c.changed.Send()
		}
	}
}

// dropVotes discards the current votes and those in flight.
func (p *campaign) dropVotes(number int64) {
	clear(p.votes)
	p.after, p.minoritySince = number, time.Time{}
}

// Elected reports whether the node may answer for an address right now. It also returns the
// managers' latest response.
func (c *Candidate) Elected(a netip.Addr) (bool, Vote) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := c.campaigns[a]
	if p == nil || time.Since(p.response.at) > bidTTL {
		return false, Vote{}
	}
	return c.elected(p), p.response.value
}

func (c *Candidate) elected(p *campaign) bool {
	now := time.Now()
	maps.DeleteFunc(p.votes, func(_ overlay.NodeID, until time.Time) bool {
		return !now.Before(until)
	})
	return 2*len(p.votes) > len(c.managers)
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
	for _, p := range c.campaigns {
		p.bid.Candidate, p.bid.Active = false, false
		p.dropVotes(c.number)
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
	now, wait := time.Now(), pollInterval(lastRank)
	r := Request{Managers: c.managers, Bids: map[netip.Addr]Bid{}}
	for a, p := range c.campaigns {
		r.Bids[a] = c.bidOf(p, now)
		switch {
		case !p.minoritySince.IsZero():
			wait = Tick / 4
		case len(p.votes) > 0:
			wait = min(wait, Tick)
		case p.bid.Candidate:
			wait = min(wait, pollInterval(p.response.value.Rank))
		}
	}
	c.number++
	r.Number = c.number
	for _, m := range c.managers {
		if c.inFlight[m] == maxInFlight {
			continue
		}
		c.inFlight[m]++
		requests.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, requestTimeout)
			defer cancel()
			votes, _ := c.send(ctx, m, r) // an error counts as no votes
			c.count(m, r.Number, now, votes)
		})
	}
	return wait
}

// pollInterval returns the interval between the requests of a standby node with the given rank.
func pollInterval(rank int) time.Duration { return Tick * time.Duration(max(1, 2*rank)) }

// bidOf returns the bid to send. If the vote is split, all nodes but the first in rank return their
// votes quickly. The first does so after a Term, because it may be unable to reach a majority.
func (c *Candidate) bidOf(p *campaign, now time.Time) Bid {
	patience := Term
	if p.response.value.Rank > 0 {
		patience = Tick / 2
	}
	elected := c.elected(p)
	switch {
	case elected || len(p.votes) == 0:
		p.minoritySince = time.Time{}
	case p.minoritySince.IsZero():
		p.minoritySince = now
	case now.Sub(p.minoritySince) >= patience:
		p.dropVotes(c.number)
		p.yieldUntil = now.Add(Term)
	}
	b := p.bid
	b.Yields, b.Active = now.Before(p.yieldUntil), b.Active && elected
	return b
}

// count records a manager's response to the request that was sent at sentAt.
func (c *Candidate) count(manager overlay.NodeID, number int64, sentAt time.Time, votes Votes) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.inFlight[manager]--
	for a, v := range votes {
		p := c.campaigns[a]
		if p == nil || number <= p.after {
			continue
		}
		wasElected := c.elected(p)
		if v.Granted || !wasElected {
			p.response = received[Vote]{v, sentAt}
		}
		if until := sentAt.Add(voteValidity); v.Granted && until.After(p.votes[manager]) {
			if len(p.votes) == 0 { // the next request may be scheduled for much later
				p.minoritySince = time.Now()
				c.changed.Send()
			}
			p.votes[manager] = until
		}
		if !wasElected && c.elected(p) {
			c.Won.Send()
		}
	}
}
