//go:build linux

package daemon

import (
	"context"
	"sync"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/fastpath"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/overlay/plan"
)

func (c *core) newFastPath() *fastpath.Loop {
	cfg := fastpath.Config{Dir: programsDir + "-fastpath"}
	if c.cfg.FastPath {
		cfg.Object = fastpath.Object()
	}
	return fastpath.New(c.loop, c.kernel, cfg, c.log)
}

// publishFastPath updates the node record when the fast path's status changes.
func (d *Daemon) publishFastPath(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-d.core.fastPath.Changed():
			d.membership.syncAddresses()
		}
	}
}

// countingKernel adds traffic that bypassed links on the fast path to their counters.
type countingKernel struct {
	*kernel.Kernel
	fastPath *fastpath.Loop
	host     func() (map[string]datapath.LinkTraffic, error) // the host's link counters
}

// countingKernel returns a countingKernel for one scrape. It caches the host's link counters.
func (c *core) countingKernel() countingKernel {
	host := sync.OnceValues(func() (map[string]datapath.LinkTraffic, error) {
		return c.kernel.LinkTraffic(datapath.NS{})
	})
	return countingKernel{c.kernel, c.fastPath, host}
}

func (k countingKernel) LinkTraffic(ns datapath.NS) (map[string]datapath.LinkTraffic, error) {
	links, err := k.Kernel.LinkTraffic(ns)
	if err != nil {
		return nil, err
	}
	carried := k.fastPath.Traffic(ns)
	if _, isOverlay := links[plan.DeviceName]; isOverlay { // separate entries, because these counters can reset
		links[plan.PortName("fast path")] = carried.Ports
		links[plan.DeviceName+" fast path"] = carried.Device
	}
	if uplink, has := links[plan.UplinkName]; has && carried.HostEnd != "" {
		host, err := k.host()
		if err != nil {
			return nil, err
		}
		end := host[carried.HostEnd]
		uplink.ReceivedBytes, uplink.ReceivedPackets = end.SentBytes, end.SentPackets
		links[plan.UplinkName] = uplink
	}
	return links, nil
}
