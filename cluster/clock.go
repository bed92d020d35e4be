package cluster

import (
	"context"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
)

// clockEvery is between two looks at the other managers' clocks.
const clockEvery = 10 * time.Second

// clock keeps a manager from leading whose clock is off: the leader's dates certificates.
type clock struct {
	*voters
	looked time.Time
}

// yield hands leadership over when most managers agree on another time than this one's.
func (c *clock) yield(ctx context.Context) error {
	since := c.Now().Sub(c.looked)
	if since >= 0 && since < clockEvery {
		return nil
	}
	c.looked = c.Now()
	managers := c.state.View().Managers()
	if len(managers) < 3 { // of two nobody can tell which one is right
		return nil
	}
	var mu sync.Mutex
	var ahead []time.Duration
	var asked sync.WaitGroup
	for _, m := range managers {
		at, ok := c.address(m.ID)
		if m.ID == c.Self || !ok {
			continue
		}
		asked.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, askTime)
			defer cancel()
			if g, err := rpc.Greet(ctx, c.Credentials, m.ID, at); err == nil {
				mu.Lock()
				defer mu.Unlock()
				ahead = append(ahead, g.Ahead)
			}
		})
	}
	asked.Wait()
	off, is := pki.OffClock(ahead, len(managers), pki.Skew)
	if !is {
		return nil
	}
	c.Log.Error("this host's clock is off; another manager is to lead. Set it, as with `timedatectl set-ntp true`", "ahead", -off.Round(time.Second))
	return c.raft.Transfer(ctx)
}
