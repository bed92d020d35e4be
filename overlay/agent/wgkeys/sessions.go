//go:build linux

package wgkeys

import (
	"maps"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/plan/tunnel"
)

// pollSessions reads the sessions from the kernel. On failure it keeps the previous ones.
func (r *Rotator) pollSessions() {
	sessions, err := r.cfg.Kernel.Sessions(plan.TunnelsNS())
	if err != nil {
		lasting.Warn(r.cfg.Log, pollInterval, "failed to read WireGuard sessions; retrying", "err", err)
		return
	}

	r.mu.Lock()
	announced := r.noteNewKeys(sessions, time.Now())
	byNode := sessionsByNode(sessions, r.advertised(), r.cfg.Nodes(), r.announcedAt, r.counters, time.Now())
	changed := !maps.EqualFunc(byNode, r.sessions, tunnel.Session.Equivalent)
	r.sessions, r.unanswered = byNode, nextSilences(r.unanswered, byNode, time.Now())
	r.counters = map[peerKey]byteCounters{}
	for _, s := range sessions {
		r.counters[peerKey{link: s.Link, key: s.Key}] = byteCounters{received: s.Received, sent: s.Sent}
	}
	r.mu.Unlock()

	if changed {
		r.changed.Send()
	}
	if announced {
		r.announceKeys()
	}
}

// noteNewKeys marks new keys as announced once their devices have them, and reports whether there
// were any. Announcing only then ensures that a session made with the old key is not mistaken for
// one with the new key, and that a peer's first handshake succeeds. The caller must hold mu.
func (r *Rotator) noteNewKeys(sessions []hostinfo.Session, now time.Time) (announced bool) {
	for i, key := range r.public {
		usesOldKey := func(s hostinfo.Session) bool {
			device, _ := plan.DeviceIndex(s.Link)
			return device == i && overlay.WireGuardKey(s.Own) != key
		}
		if r.announced[i] != key && !slices.ContainsFunc(sessions, usesOldKey) {
			r.announced[i] = key
			r.announcedAt[i] = now
			announced = true
		}
	}

	if announced && !r.rotating() {
		close(r.rotated)
		r.rotated = make(chan struct{})
		r.cfg.Log.Info("rotated WireGuard keys")
	}
	return announced
}

// peerKey identifies a peer of a device.
type peerKey struct {
	link string
	key  datapath.PublicKey
}

type byteCounters struct{ received, sent uint64 }

// sessionsByNode groups the kernel's sessions by node. It ignores handshakes from before this
// node's current key was announced. counters are from the last poll.
func sessionsByNode(
	sessions []hostinfo.Session, advertised overlay.WireGuard,
	nodes map[overlay.NodeID]overlay.NodeRecord,
	announcedAt [2]time.Time, counters map[peerKey]byteCounters, now time.Time,
) map[overlay.NodeID]tunnel.Session {
	type peer struct {
		device int
		key    overlay.WireGuardKey
	}

	owner := map[peer]overlay.NodeID{}
	for id, record := range nodes {
		if record.WireGuard == nil {
			continue
		}
		for device, t := range record.WireGuard.Tunnels {
			owner[peer{device: device, key: t.Key}] = id
		}
	}

	byNode := map[overlay.NodeID]tunnel.Session{}
	for _, s := range sessions {
		device, ok := plan.DeviceIndex(s.Link)
		id, known := owner[peer{device: device, key: overlay.WireGuardKey(s.Key)}]
		if !ok || !known {
			continue
		}

		session := byNode[id]
		session.Alive[device] = now.Sub(s.Handshake).Abs() < sessionLife
		if session.Alive[device] && s.Handshake.After(announcedAt[device]) {
			session.Keys[device] = tunnel.PairOf(advertised, *nodes[id].WireGuard, device)
		}
		last := counters[peerKey{link: s.Link, key: s.Key}]
		session.Received[device], session.Unused[device] = s.Received > last.received, s.Sent == last.sent
		session.Asked[device] = s.Sent >= last.sent+initiationSize
		if s.Routed {
			session.Routed = true
			session.Device = device
		}
		byNode[id] = session
	}
	return byNode
}
