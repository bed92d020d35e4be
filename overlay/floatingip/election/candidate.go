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

// Ask brings a request to a manager.
type Ask func(context.Context, overlay.NodeID, Request) (Votes, error)

// Candidate is a node's part. It is safe for concurrent use.
type Candidate struct {
	// Won is sent when the node has been elected for an address.
	Won wake.Signal

	ask     Ask
	changed wake.Signal

	mu        sync.Mutex
	managers  []overlay.NodeID
	asking    map[overlay.NodeID]int // requests under way
	number    int64
	campaigns map[netip.Addr]*campaign
}

// campaign is how a node stands with one address.
type campaign struct {
	bid    Bid
	votes  map[overlay.NodeID]time.Time // until when they count
	after  int64                        // votes count for requests after this one
	few    time.Time                    // since when it has votes, but too few
	yields time.Time                    // until when
	told   heard[Vote]
}

// NewCandidate makes one that bids for nothing.
func NewCandidate(ask Ask) *Candidate {
	return &Candidate{
		Won: wake.New(), ask: ask, changed: wake.New(), number: time.Now().UnixNano(),
		asking: map[overlay.NodeID]int{}, campaigns: map[netip.Addr]*campaign{},
	}
}

// Bid says what the node tells the managers from now on. When it returns the node is not elected
// for an address that it does not stand for.
func (c *Candidate) Bid(f *overlay.Facts, bids map[netip.Addr]Bid) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if managers := managersOf(f); !slices.Equal(managers, c.managers) {
		c.managers = managers
		for _, p := range c.campaigns {
			p.dropVotes(c.number)
		}
	}
	maps.DeleteFunc(c.campaigns, func(a netip.Addr, _ *campaign) bool {
		_, is := bids[a]
		return !is
	})
	for a, b := range bids {
		p, known := c.campaigns[a]
		if !known {
			p = &campaign{votes: map[overlay.NodeID]time.Time{}, after: c.number}
			c.campaigns[a] = p
		}
		if p.bid.Stands && !b.Stands {
			p.dropVotes(c.number)
		}
		if p.bid.Ago = b.Ago; !known || p.bid != b {
			p.bid = b
			c.changed.Send()
		}
	}
}

// dropVotes ends the votes that there are, and those that are on their way.
func (p *campaign) dropVotes(number int64) {
	clear(p.votes)
	p.after, p.few = number, time.Time{}
}

// Elected says whether the node may answer for an address at this moment, and what managers have
// told of it lately.
func (c *Candidate) Elected(a netip.Addr) (bool, Vote) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := c.campaigns[a]
	if p == nil || time.Since(p.told.at) > remembered {
		return false, Vote{}
	}
	return c.elected(p), p.told.said
}

func (c *Candidate) elected(p *campaign) bool {
	now := time.Now()
	maps.DeleteFunc(p.votes, func(_ overlay.NodeID, until time.Time) bool {
		return !now.Before(until)
	})
	return 2*len(p.votes) > len(c.managers)
}

// Run asks the managers until ctx ends. Then it gives all votes back, so that another node need not
// wait for their end.
func (c *Candidate) Run(ctx context.Context) error {
	var requests sync.WaitGroup
	asking, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	for ctx.Err() == nil {
		var again <-chan time.Time
		if wait := c.canvass(asking, &requests); wait > 0 {
			again = time.After(wait)
		}
		select {
		case <-ctx.Done():
		case <-again:
		case <-c.changed:
		}
	}
	c.mu.Lock()
	for _, p := range c.campaigns {
		p.bid.Stands, p.bid.Holds = false, false
		p.dropVotes(c.number)
	}
	c.mu.Unlock()
	c.canvass(asking, &requests)
	defer time.AfterFunc(Tick, cancel).Stop()
	requests.Wait()
	return nil
}

// mostAsking bounds the requests that are under way to one manager. More than one may be, so that a
// lost packet holds up no more than its own.
const mostAsking = 4

// askTime is longer than a vote counts: a request that is given up takes its connection with it,
// and new ones would load a manager that is slow already.
const askTime = 2 * time.Second

// canvass asks all managers once, and says when to do so again; 0 is when there are bids.
func (c *Candidate) canvass(ctx context.Context, requests *sync.WaitGroup) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.campaigns) == 0 {
		return 0
	}
	now, wait := time.Now(), pause(lastRank)
	r := Request{Managers: c.managers, Bids: map[netip.Addr]Bid{}}
	for a, p := range c.campaigns {
		r.Bids[a] = c.bidOf(p, now)
		switch {
		case !p.few.IsZero():
			wait = Tick / 4
		case len(p.votes) > 0:
			wait = min(wait, Tick)
		case p.bid.Stands:
			wait = min(wait, pause(p.told.said.Rank))
		}
	}
	c.number++
	r.Number = c.number
	for _, m := range c.managers {
		if c.asking[m] == mostAsking {
			continue
		}
		c.asking[m]++
		requests.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, askTime)
			defer cancel()
			votes, _ := c.ask(ctx, m, r) // who does not answer gives none
			c.count(m, r.Number, now, votes)
		})
	}
	return wait
}

// pause is how long a node that stands by waits between two requests.
func pause(rank int) time.Duration { return Tick * time.Duration(max(1, 2*rank)) }

// bidOf is the bid as it is sent. Where votes are split, all but the first in rank give theirs back
// at once; that one does so in the end, too, since it may not reach enough managers.
func (c *Candidate) bidOf(p *campaign, now time.Time) Bid {
	patience := Term
	if p.told.said.Rank > 0 {
		patience = Tick / 2
	}
	elected := c.elected(p)
	switch {
	case elected || len(p.votes) == 0:
		p.few = time.Time{}
	case p.few.IsZero():
		p.few = now
	case now.Sub(p.few) >= patience:
		p.dropVotes(c.number)
		p.yields = now.Add(Term)
	}
	b := p.bid
	b.Yields, b.Holds = now.Before(p.yields), b.Holds && elected
	return b
}

// count takes in a manager's answer to a request that was made at some time.
func (c *Candidate) count(manager overlay.NodeID, number int64, asked time.Time, votes Votes) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.asking[manager]--
	for a, v := range votes {
		p := c.campaigns[a]
		if p == nil || number <= p.after {
			continue
		}
		was := c.elected(p)
		if v.Given || !was {
			p.told = heard[Vote]{v, asked}
		}
		if until := asked.Add(counted); v.Given && until.After(p.votes[manager]) {
			if len(p.votes) == 0 { // it may have meant to ask much later
				p.few = time.Now()
				c.changed.Send()
			}
			p.votes[manager] = until
		}
		if !was && c.elected(p) {
			c.Won.Send()
		}
	}
}
