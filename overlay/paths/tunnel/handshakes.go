//go:build linux

package tunnel

import (
	"bytes"
	"log/slog"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
)

// Two nodes each send an initiation when they learn of each other, because neither knows whether the
// other is ready. If both are in flight at once, each end discards its own to answer the other, both
// responses are invalid, and WireGuard waits 5 s before it tries again.

const (
	// minPatience is the time that both ends get to process a handshake, on top of its round trips. It
	// also exceeds the 20 ms in which WireGuard ignores a peer's second initiation.
	minPatience = 100 * time.Millisecond
	// pollsPerPatience sets how precisely the arrival of a peer's initiation is known.
	pollsPerPatience = 4
)

// handshakeWatcher restarts the crossed handshakes of the devices in one namespace. All exported fields are
// required. A restart rewrites the peer's endpoint, so the writer of endpoints drives it.
type handshakeWatcher struct {
	Kernel Kernel
	NS     datapath.NS
	// RoundTrip returns the longest round-trip time to any node.
	RoundTrip func() time.Duration
	Log       *slog.Logger

	patience  time.Duration
	lastBegun time.Time
	due       time.Time // of the next poll; zero if no handshake is watched
	stalls    stalls
}

// Begun notes that initiations have just been sent.
func (w *handshakeWatcher) Begun(now time.Time) {
	w.lastBegun = now
	if w.due.IsZero() {
		w.patience = minPatience + 2*w.RoundTrip() // a relayed path has two hops
		w.stalls = stalls{}
		w.due = now.Add(w.patience / pollsPerPatience)
	}
}

// Due returns when to call Poll, or zero once no initiation can cross one that was sent.
func (w *handshakeWatcher) Due() time.Time { return w.due }

// Poll reads the sessions, and restarts the handshakes that have crossed.
func (w *handshakeWatcher) Poll() {
	w.due = time.Time{}
	sessions, err := w.Kernel.Sessions(w.NS)
	if err != nil { // WireGuard still retries by itself
		w.Log.Debug("failed to check WireGuard handshakes", "err", err)
		return
	}

	pending := unfinished(w.NS, sessions)
	for _, peer := range w.stalls.update(pending, time.Now(), w.patience) {
		err := w.Kernel.RestartHandshake(peer)
		w.Log.Debug("restarted a crossed WireGuard handshake", "device", peer.Link, "peer", peer.Key, "err", err)
	}

	mayStillCross := len(pending) > 0 && time.Since(w.lastBegun) < w.patience
	if mayStillCross || len(w.stalls) > 0 {
		w.due = time.Now().Add(w.patience / pollsPerPatience)
	}
}

// unfinished returns the peers that have never had a session, and whether each has sent an initiation.
// Only the end with the lower key restarts a handshake, or the new ones would cross too.
func unfinished(ns datapath.NS, sessions []hostinfo.Session) (initiated map[datapath.WGPeerKey]bool) {
	initiated = map[datapath.WGPeerKey]bool{}
	for _, s := range sessions {
		if s.Handshake.IsZero() && bytes.Compare(s.Own[:], s.Key[:]) < 0 {
			initiated[datapath.WGPeerKey{NS: ns, Link: s.Link, Key: s.Key}] = s.Received > 0
		}
	}
	return initiated
}

// stalls holds since when each peer has been known to have a response that it has not confirmed.
type stalls map[datapath.WGPeerKey]time.Time

// update follows the result of unfinished. It returns and forgets the peers that have had enough time.
func (s stalls) update(initiated map[datapath.WGPeerKey]bool, now time.Time, patience time.Duration) (crossed []datapath.WGPeerKey) {
	for peer, since := range s {
		if !initiated[peer] {
			delete(s, peer)
		} else if now.Sub(since) >= patience {
			crossed = append(crossed, peer)
		}
	}

	for peer, hasInitiated := range initiated {
		if _, known := s[peer]; hasInitiated && !known {
			s[peer] = now
		}
	}
	for _, peer := range crossed {
		delete(s, peer)
	}
	return crossed
}
