//go:build linux

package wgkeys

import (
	"context"
	"slices"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/plan/tunnel"
)

// This file notices that the clock has gone back, which makes peers ignore this node's handshakes.

const (
	useSaveInterval = 10 * time.Minute // between writes of Keys.Used
	handshakeLimit  = 4 * time.Second  // two initiations
	silenceLimit    = 12 * time.Second // a peer answers any data within 10 s
	initiationSize  = 148              // keepalives, which get no answer, are much smaller
)

// replaceIfUnused replaces both keys at once if no peer uses them, as after a boot.
func (r *Rotator) replaceIfUnused(now time.Time) {
	if sessions, err := r.cfg.Kernel.Sessions(plan.TunnelsNS()); err == nil && len(sessions) == 0 {
		r.restartAt(now, tunnel.New(now, generateKey))
	}
}

// restartAt switches to keys that have no history after now. The caller must hold mu or have exclusive access.
func (r *Rotator) restartAt(now time.Time, keys tunnel.Keys) {
	if r.peerAhead == "" {
		r.cfg.Log.Warn("this host's clock has gone back; replacing its WireGuard keys")
	} else {
		r.cfg.Log.Warn("a peer whose clock is ahead does not reply through WireGuard; replacing the keys in case this host's clock has gone back",
			"node", r.peerAhead)
	}
	r.cfg.Store.RecordTunnelKeys(keys)
	r.use(keys)
	r.rotation, r.announcedAt, r.useSaved, r.peerAhead = tunnel.Rotation{}, [2]time.Time{now, now}, now, ""
	clear(r.unanswered)
}

// followClock records the time at which the keys are used, or replaces them if that has gone back. The
// caller must hold mu.
func (r *Rotator) followClock(now time.Time) (changed bool) {
	if r.peerAhead != "" || r.keys.AreFromFuture(now) {
		r.restartAt(now, r.keys.Rewind(now, generateKey))
		return true
	}
	if len(r.sessions) == 0 || now.Before(r.keys.Used) {
		return false
	}

	r.keys.Used = now.Round(0)
	if r.keys.Used.Sub(r.useSaved) >= useSaveInterval {
		r.useSaved = now
		r.cfg.Store.RecordTunnelKeys(r.keys)
	}
	return false
}

// silence is a time in which this node has sent to a peer, and received nothing.
type silence struct{ first, last time.Time }

// nextSilences extends the silences by one poll.
func nextSilences(
	before map[overlay.NodeID]silence, sessions map[overlay.NodeID]tunnel.Session, now time.Time,
) map[overlay.NodeID]silence {
	next := map[overlay.NodeID]silence{}
	for id, session := range sessions {
		s, wasSilent := before[id]
		switch {
		case session.Received[session.Device]:
		case session.Asked[session.Device] && !wasSilent:
			next[id] = silence{first: now, last: now}
		case session.Asked[session.Device]:
			next[id] = silence{first: s.first, last: now}
		case wasSilent:
			next[id] = s
		}
	}
	return next
}

// compareWithSilentPeers runs until ctx is done. A host that returns to a snapshot has no trace of the
// later time, but its peers do not answer, and their clocks are ahead.
func (r *Rotator) compareWithSilentPeers(ctx context.Context) {
	started := time.Now()
	read := func(id overlay.NodeID) (tunnel.Reading, bool) {
		lead, known := r.cfg.ClockLead(ctx, id)
		now := time.Now()
		return tunnel.NewReading(lead, now, now.Sub(started)), known
	}

	var clocks tunnel.PeerClocks
	for {
		select {
		case <-ctx.Done():
			return
		case <-wake.Tick(pollInterval):
		}

		silent := slices.DeleteFunc(r.takeSilentPeers(), func(id overlay.NodeID) bool { return !r.cfg.IsUp(id) })
		if len(silent) == 0 {
			continue
		}
		clocks.Retain(r.cfg.Nodes())
		if id, found := clocks.FindSetback(time.Now(), silent, read); found {
			r.mu.Lock()
			r.peerAhead = id
			r.mu.Unlock()
		}
	}
}

// takeSilentPeers returns the peers whose silence has reached the limit, in random order, and forgets them.
func (r *Rotator) takeSilentPeers() (silent []overlay.NodeID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for id, s := range r.unanswered {
		limit := silenceLimit
		if session := r.sessions[id]; session.Keys[session.Device] == (tunnel.Pair{}) {
			limit = handshakeLimit
		}
		if s.last.Sub(s.first) >= limit {
			silent = append(silent, id)
			delete(r.unanswered, id)
		}
	}
	return silent
}
