//go:build linux

package natpath

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// WireGuard roams to the source of any valid packet, without a notification. For settleTime after a
// change, packets on the old path may still arrive, so the endpoints are checked more often.
const (
	checkInterval  = 5 * time.Second
	settleTime     = 3 * time.Second
	settleInterval = 200 * time.Millisecond
	minCheckPause  = 50 * time.Millisecond

	// quietFailures is how many consecutive failures are retried quickly and without a warning. The
	// devices do not exist until the reconciler has created them.
	quietFailures = int(checkInterval / settleInterval)
)

// notePath applies a change of a link's path. The caller must hold mu.
func (p *Paths) notePath(now time.Time, id overlay.NodeID, device int, l *link) {
	direct := l.path.Direct()
	before := l.direct.Load()
	stillRelayed := before == nil && !direct.IsValid()
	if stillRelayed || before != nil && *before == direct {
		return
	}

	name := p.nodes[id].Name
	if direct.IsValid() {
		l.direct.Store(&direct)
		p.cfg.Log.Info("using a direct path to a peer", "node", name, "device", device, "addr", direct)
	} else {
		l.direct.Store(nil)
		p.cfg.Log.Info("the direct path to a peer failed; using the relay", "node", name, "device", device)
	}

	p.lastChange = now
	p.recheck.Send()
}

// followEndpoints keeps the devices' endpoints on the chosen paths until ctx is done. It has its own
// goroutine, because a userspace device may be slow to respond.
func (p *Paths) followEndpoints(ctx context.Context) {
	failures := 0
	for {
		var err error
		for device := range p.cfg.Ports {
			err = errors.Join(err, p.setEndpoints(device))
		}

		interval := checkInterval
		p.mu.Lock()
		if time.Since(p.lastChange) < settleTime {
			interval = settleInterval
		}
		p.mu.Unlock()

		if err == nil {
			failures = 0
		} else {
			failures++
		}
		if failures > 0 && failures < quietFailures {
			interval = settleInterval
		}
		if failures == quietFailures {
			p.cfg.Log.Warn("failed to set the WireGuard endpoints of NATed peers; retrying", "err", err)
		}

		time.Sleep(minCheckPause)
		select {
		case <-ctx.Done():
			return
		case <-p.recheck:
		case <-time.After(interval):
		}
	}
}

// setEndpoints points a device's peers at their direct paths, or else at their loopback sockets. A direct
// endpoint that the device already has when it is first read is adopted as the path.
func (p *Paths) setEndpoints(device int) error {
	byAddr := map[netip.Addr]*peer{}
	for _, remote := range *p.peers.Load() {
		byAddr[remote.innerAddr] = remote
	}

	return p.cfg.SetEndpoints(device, func(current datapath.WGPeer) netip.AddrPort {
		remote := byAddr[current.Address]
		if remote == nil {
			return netip.AddrPort{}
		}

		p.mu.Lock()
		defer p.mu.Unlock()
		l := remote.links[device]
		if !l.seen && current.Endpoint.Addr().IsGlobalUnicast() {
			now := time.Now()
			l.path.Adopt(now, current.Endpoint)
			p.notePath(now, remote.id, device, l)
		}
		l.seen = true
		return cmp.Or(l.path.Direct(), l.addr)
	})
}
