//go:build linux

package daemon

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/traffic"
)

// trafficTimeout is how long to wait for other nodes' traffic counters.
const trafficTimeout = 2 * time.Second

// Traffic returns the traffic of this node's workloads.
func (d *Daemon) Traffic(ctx context.Context) (traffic.Reading, error) {
	reading, err := d.meter.Read(ctx)
	if m := d.membership.current(); m != nil {
		reading.Node = m.nodeID()
	}
	return reading, err
}

// AllTraffic returns the traffic of this node's workloads. On a manager, it includes all reachable
// nodes.
func (d *Daemon) AllTraffic(ctx context.Context) ([]traffic.Reading, error) {
	local, err := d.Traffic(ctx)
	m := d.membership.current()
	if err != nil || m == nil {
		return []traffic.Reading{local}, err
	}
	if self, _ := m.self(); self.Role != overlay.Manager {
		return []traffic.Reading{local}, nil
	}

	ctx, cancel := context.WithTimeout(ctx, m.latency().Extend(trafficTimeout, rpc.NodeTrips))
	defer cancel()

	var mu sync.Mutex
	readings := []traffic.Reading{local}
	var group errgroup.Group
	group.SetLimit(maxParallelQueries)
	for _, row := range m.nodeRows() {
		if row.Self || row.Status != "ready" {
			continue
		}
		group.Go(func() error {
			if reading, err := m.peers.Read(row.ID).Traffic(ctx); err == nil {
				mu.Lock()
				defer mu.Unlock()
				readings = append(readings, reading)
			}
			return nil
		})
	}
	_ = group.Wait() // unreachable nodes are omitted
	return readings, nil
}
