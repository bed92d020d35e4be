package cluster

import (
	"context"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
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
	elapsed := c.Now().Sub(c.lastCheck)
	if elapsed >= 0 && elapsed < clockCheckInterval {
		return nil
	}
	c.lastCheck = c.Now().Round(0) // wall time, so that a jump causes a check before the other leader tasks run

	managers := c.state.View().Managers()
	if len(managers) < 3 { // with two, there is no telling which is right
		return nil
	}

	offset, skewed := pki.ClockSkew(c.clockOffsets(ctx, managers), len(managers), pki.Skew)
	if !skewed {
		return nil
	}
	c.Log.Error("this host's clock is skewed, so it is giving up leadership; synchronize it, for example with `timedatectl set-ntp true`",
		"ahead", -offset.Round(time.Second))
	return c.raft.Transfer(ctx)
}

// clockOffsets returns how far the clock of each reachable other manager is ahead of this one's.
func (c *clockMonitor) clockOffsets(ctx context.Context, managers []overlay.Node) (offsets []time.Duration) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, manager := range managers {
		addr, ok := c.address(manager.ID)
		if manager.ID == c.Self || !ok {
			continue
		}
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, c.forNodes(nodeTimeout))
			defer cancel()
			greeting, err := rpc.Greet(ctx, c.Credentials, manager.ID, addr)
			if err != nil {
				return
			}

			mu.Lock()
			defer mu.Unlock()
			offsets = append(offsets, greeting.Ahead)
		})
	}
	wg.Wait()
	return offsets
}
