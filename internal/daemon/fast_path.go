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

// tellFastPath keeps the node's record in step with the path that its frames take.
func (d *Daemon) tellFastPath(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-d.core.fastPath.Changed():
			d.membership.look()
		}
	}
}

// countingKernel counts what the fast path has carried as if the links had.
type countingKernel struct {
	*kernel.Kernel
	fastPath *fastpath.Loop
	host     func() (map[string]datapath.LinkTraffic, error) // its links
}

// countingKernel is one for a single reading.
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
	if _, isOverlay := links[plan.DeviceName]; isOverlay { // apart, since they may begin anew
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
