//go:build linux

package daemon

import (
	"context"
	"fmt"
	"os"
	"sync"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/fastpath"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/overlay/plan"
)

// newFastPath returns the fast path's loop. It gets no programs if the fast path is disabled.
func (c *core) newFastPath() (*fastpath.Loop, error) {
	without, err := fastpath.ParseFeatures(os.Getenv("HEDDLE_TEST_WITHOUT"))
	if err != nil {
		return nil, fmt.Errorf("invalid HEDDLE_TEST_WITHOUT: %w", err)
	}

	cfg := fastpath.Config{Dir: programsDir + "-fastpath", Without: without}
	if c.cfg.FastPath {
		cfg.Object = fastpath.Object()
	}
	return fastpath.New(c.reconciler, c.kernel, cfg, c.log), nil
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
	fastPath    *fastpath.Loop
	hostTraffic func() (map[string]datapath.LinkTraffic, error) // the host's link counters
}

// countingKernel returns a countingKernel for one scrape. It caches the host's link counters.
func (c *core) countingKernel() countingKernel {
	hostTraffic := sync.OnceValues(func() (map[string]datapath.LinkTraffic, error) {
		return c.kernel.LinkTraffic(datapath.NS{})
	})
	return countingKernel{Kernel: c.kernel, fastPath: c.fastPath, hostTraffic: hostTraffic}
}

// LinkTraffic returns the counters of the links in a namespace.
func (k countingKernel) LinkTraffic(ns datapath.NS) (map[string]datapath.LinkTraffic, error) {
	links, err := k.Kernel.LinkTraffic(ns)
	if err != nil {
		return nil, err
	}

	bypassed := k.fastPath.Traffic(ns)
	if _, isOverlay := links[plan.DeviceName]; isOverlay {
		// These are separate entries, because the fast path's counters can reset.
		links[plan.PortName("fast path")] = bypassed.Ports
		links[plan.DeviceName+" fast path"] = bypassed.Device
	}
	if _, hasUplink := links[plan.UplinkName]; hasUplink {
		links[plan.UplinkName+" fast path"] = bypassed.Uplink
	}

	if uplink, ok := links[plan.UplinkName]; ok && bypassed.HostEnd != "" {
		hostLinks, err := k.hostTraffic()
		if err != nil {
			return nil, err
		}
		hostEnd := hostLinks[bypassed.HostEnd]
		uplink.ReceivedBytes, uplink.ReceivedPackets = hostEnd.SentBytes, hostEnd.SentPackets
		links[plan.UplinkName] = uplink
	}
	return links, nil
}

// ShortcutPackets returns how many of a network's packets have taken a shortcut.
func (k countingKernel) ShortcutPackets(ns datapath.NS) uint64 {
	return k.fastPath.Traffic(ns).Shortened
}

// ShortcutEntries returns the number of shortcuts.
func (k countingKernel) ShortcutEntries() int { return k.fastPath.ShortcutEntries() }
