package cluster

import (
	"context"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
)

// clockCheckInterval is the interval between comparisons with the other managers' clocks.
const clockCheckInterval = 10 * time.Second

// clockMonitor keeps a manager with a skewed clock from leading, because the leader sets the
// validity period of certificates.
type clockMonitor struct {
	*voters
	lastCheck time.Time
}

// stepDownIfSkewed transfers leadership if a majority of managers disagree with this one's clock.
func (c *clockMonitor) stepDownIfSkewed(ctx context.Context) error {
	since := c.Now().Sub(c.lastCheck)
	if since >= 0 && since < clockCheckInterval {
		return nil
	}
	c.lastCheck = c.Now()
	managers := c.state.View().Managers()
	if len(managers) < 3 { // with two, there is no telling which is right
		return nil
	}
	var mu sync.Mutex
	var ahead []time.Duration
	var wg sync.WaitGroup
	for _, m := range managers {
		at, ok := c.address(m.ID)
		if m.ID == c.Self || !ok {
			continue
		}
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
			defer cancel()
			if g, err := rpc.Greet(ctx, c.Credentials, m.ID, at); err == nil {
				mu.Lock()
				defer mu.Unlock()
				ahead = append(ahead, g.Ahead)
			}
		})
	}
	wg.Wait()
	offset, skewed := pki.ClockSkew(ahead, len(managers), pki.Skew)
	if !skewed {
		return nil
	}
	c.Log.Error("this host's clock is skewed, so it is giving up leadership; synchronize it, for example with `timedatectl set-ntp true`", "ahead", -offset.Round(time.Second))
	return c.raft.Transfer(ctx)
}
