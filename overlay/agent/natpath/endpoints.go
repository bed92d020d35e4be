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
)

// notePath applies a change of a link's path. The caller must hold mu.
func (p *Paths) notePath(now time.Time, id overlay.NodeID, device int, l *link) {
	direct := l.path.Direct()
	switch before := l.direct.Load(); {
	case before == nil && !direct.IsValid(), before != nil && *before == direct:
		return
	case direct.IsValid():
		l.direct.Store(&direct)
		p.cfg.Log.Info("using a direct path to a peer", "node", p.nodes[id].Name, "device", device, "addr", direct)
	default:
		l.direct.Store(nil)
		p.cfg.Log.Info("the direct path to a peer failed; using the relay", "node", p.nodes[id].Name, "device", device)
	}
	p.changed = now
	p.check.Send()
}

// followEndpoints keeps the devices' endpoints on the chosen paths until ctx is done. It has its own
// goroutine, because a userspace device may be slow to respond.
func (p *Paths) followEndpoints(ctx context.Context) {
	for failures := 0; ; {
		var err error
		for device := range p.cfg.Ports {
			err = errors.Join(err, p.setEndpoints(device))
		}
		interval := checkInterval
		p.mu.Lock()
		if time.Since(p.changed) < settleTime {
			interval = settleInterval
		}
		p.mu.Unlock()
		// The devices do not exist until the reconciler has created them.
		if failures++; err == nil {
			failures = 0
		} else if failures < int(checkInterval/settleInterval) {
			interval = settleInterval
		} else if failures == int(checkInterval/settleInterval) {
			p.cfg.Log.Warn("failed to set the WireGuard endpoints of NATed peers; retrying", "err", err)
		}
		time.Sleep(minCheckPause)
		select {
		case <-ctx.Done():
			return
		case <-p.check:
		case <-time.After(interval):
		}
	}
}

func (p *Paths) setEndpoints(device int) error {
	byAddr := map[netip.Addr]*peer{}
	for _, to := range *p.peers.Load() {
		byAddr[to.inner] = to
	}
	return p.cfg.SetEndpoints(device, func(current datapath.WGPeer) netip.AddrPort {
		to := byAddr[current.Address]
		if to == nil {
			return netip.AddrPort{}
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		l := to.links[device]
		if !l.seen && current.Endpoint.Addr().IsGlobalUnicast() {
			now := time.Now()
			l.path.Adopt(now, current.Endpoint)
			p.notePath(now, to.id, device, l)
		}
		l.seen = true
		return cmp.Or(l.path.Direct(), l.addr)
	})
}
