//go:build linux

// Package wgkeys manages this node's WireGuard keys and rotates them without interrupting traffic.
// It watches the sessions of both devices and reports which device reaches each peer. The rules are
// in overlay/plan/tunnel.
package wgkeys

import (
	"context"
	"crypto/ecdh"
	"crypto/rand"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/store"
	"github.com/heddle-net/heddle/overlay/httpjson"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/plan/tunnel"
)

const (
	stepInterval    = time.Second      // between the steps of a rotation
	pollInterval    = 5 * time.Second  // between session polls outside a rotation
	supportInterval = 10 * time.Second // between checks for WireGuard support
	sessionLife     = 3 * time.Minute  // WireGuard's Reject-After-Time
)

// Config holds the dependencies of a Rotator.
type Config struct {
	Kernel *kernel.Kernel
	Store  *store.Store
	Ports  []uint16 // UDP ports of the two devices
	Log    *slog.Logger

	Nodes    func() map[overlay.NodeID]overlay.NodeRecord // returns the current node records
	Announce func() error                                 // publishes the result of Advertised
	// ClockLead asks a node how far its clock is ahead of this one's.
	ClockLead func(context.Context, overlay.NodeID) (lead time.Duration, known bool)
	// IsUp reports whether a node's daemon is reachable.
	IsUp func(overlay.NodeID) bool
}

// Rotator owns this node's WireGuard keys. It rotates them when they are old or on request, and
// reports the established sessions to the agent.
type Rotator struct {
	cfg       Config
	changed   wake.Signal // wakes the agent
	requested wake.Signal // wakes Run for a rotation

	mu          sync.Mutex
	kind        string // WireGuard implementation, or "" if there is none
	keys        tunnel.Keys
	public      [2]overlay.WireGuardKey // derived from keys
	announced   [2]overlay.WireGuardKey // a new key is announced once its device has it
	announcedAt [2]time.Time            // when each key was announced
	sessions    map[overlay.NodeID]tunnel.Session
	counters    map[peerKey]byteCounters // at the last poll
	rotation    tunnel.Rotation
	rotated     chan struct{} // closed and replaced when a rotation completes

	useSaved   time.Time // when keys.Used was last stored
	unanswered map[overlay.NodeID]silence
	peerAhead  overlay.NodeID // the peer whose clock calls for new keys, if any; see compareWithSilentPeers

	problem string // why this host cannot encrypt; used only by Run
}

// Open loads or generates this node's keys and reads the current sessions.
func Open(c Config) (*Rotator, error) {
	r := &Rotator{
		cfg:       c,
		changed:   wake.New(),
		requested: wake.New(),
		rotated:   make(chan struct{}),
		useSaved:  time.Now(),
	}
	r.detectSupport()

	keys, err := c.Store.LoadTunnelKeys()
	switch {
	case err != nil:
		return nil, err
	case keys != nil:
		r.use(*keys)
		if now := time.Now(); keys.AreFromFuture(now) {
			r.replaceIfUnused(now)
		}
	default:
		r.use(tunnel.New(time.Now(), generateKey))
		err = c.Store.SaveTunnelKeys(r.keys)
	}

	r.announced = r.public
	r.announcedAt = r.keys.Created
	r.pollSessions()
	return r, err
}

// use switches to keys. The caller must hold mu or have exclusive access.
func (r *Rotator) use(keys tunnel.Keys) {
	r.keys = keys
	for i, k := range keys.Private {
		r.public[i] = publicKey(k)
	}
}

// detectSupport checks for WireGuard support if there was none before. It reports whether support
// has become available.
func (r *Rotator) detectSupport() bool {
	if r.kind != "" {
		return false
	}

	kind, err := r.cfg.Kernel.Encryption()
	if reason := fmt.Sprint(err); err != nil && reason != r.problem {
		r.cfg.Log.Warn("this node cannot participate in encrypted networks", "err", err)
		r.problem = reason
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.kind = kind
	return kind != ""
}

// generateKey returns a new private key, clamped for Curve25519 (RFC 7748, section 5).
func generateKey() (k [32]byte) {
	_, _ = rand.Read(k[:]) // never fails
	k[0] &= 248
	k[31] = k[31]&127 | 64
	return k
}

func publicKey(private [32]byte) (pub overlay.WireGuardKey) {
	k, err := ecdh.X25519().NewPrivateKey(private[:])
	if err == nil { // any 32 bytes are a valid key
		copy(pub[:], k.PublicKey().Bytes())
	}
	return pub
}

// advertised returns the device settings to publish. The caller must hold mu.
func (r *Rotator) advertised() overlay.WireGuard {
	wg := overlay.WireGuard{Kind: r.kind}
	for i, key := range r.announced {
		isOtherReady := r.announced[1-i] == r.public[1-i] // or peers would switch to a key that is about to go
		wg.Tunnels[i] = overlay.Tunnel{
			Key:     key,
			Port:    r.cfg.Ports[i],
			Leaving: r.keys.Leaving[i] && isOtherReady || key != r.public[i],
		}
	}
	return wg
}

// Advertised returns the device settings to publish, or nil if this node cannot encrypt.
func (r *Rotator) Advertised() *overlay.WireGuard {
	r.mu.Lock()
	defer r.mu.Unlock()
	if wg := r.advertised(); wg.Kind != "" {
		return &wg
	}
	return nil
}

// Tunnels returns the state of the devices for the planner.
func (r *Rotator) Tunnels() plan.Tunnels {
	r.mu.Lock()
	defer r.mu.Unlock()

	tunnels := plan.Tunnels{Published: r.advertised(), Seen: r.sessions}
	for i, k := range r.keys.Private {
		tunnels.Keys[i] = datapath.PrivateKey(k)
	}
	return tunnels
}

// Changed signals that the result of Tunnels has changed.
func (r *Rotator) Changed() <-chan struct{} { return r.changed }

// Rotate rotates both keys and waits for the rotation to complete.
func (r *Rotator) Rotate(ctx context.Context) error {
	r.mu.Lock()
	r.keys.Begin(time.Now())
	r.mu.Unlock()
	r.requested.Send()

	httpjson.Waiting(ctx, "peers to switch to the other WireGuard device during key rotation")
	for {
		r.mu.Lock()
		rotating, rotated := r.rotating(), r.rotated
		r.mu.Unlock()
		if !rotating {
			return nil
		}

		select {
		case <-rotated:
		case <-ctx.Done():
			return overlay.Errorf(overlay.Unavailable,
				"gave up waiting; the key rotation continues in the background: %w", ctx.Err())
		}
	}
}

// Run watches the sessions and rotates keys until ctx is done.
func (r *Rotator) Run(ctx context.Context) error {
	var comparing sync.WaitGroup
	defer comparing.Wait()
	comparing.Go(func() { r.compareWithSilentPeers(ctx) })

	var nextPoll time.Time
	nextSupportCheck := time.Now().Add(supportInterval)
	interval := pollInterval
	for {
		now := time.Now()
		if interval == pollInterval || now.After(nextPoll) || r.needsFastPoll() {
			nextPoll = now.Add(pollInterval - stepInterval/2) // in time for the tick
			r.pollSessions()
		}
		r.advance(time.Now())

		if now.After(nextSupportCheck) {
			nextSupportCheck = now.Add(supportInterval - stepInterval/2)
			if r.detectSupport() {
				r.announceKeys()
			}
		}

		interval = r.interval()
		select {
		case <-ctx.Done():
			return nil
		case <-r.requested:
		case <-wake.Tick(interval):
		}
	}
}

// interval returns how often Run must work. Without sessions, no peer's rotation concerns this
// node.
func (r *Rotator) interval() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.rotating() || len(r.sessions) > 0 {
		return stepInterval
	}
	return pollInterval
}

// rotating reports whether a key is due to be replaced or has not been announced yet. The caller
// must hold mu.
func (r *Rotator) rotating() bool {
	_, renewing := r.keys.Renewing()
	return renewing || r.announced != r.public
}

// needsFastPoll reports whether a rotation is in progress or a peer must switch devices.
func (r *Rotator) needsFastPoll() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.rotating() {
		return true
	}
	if len(r.sessions) == 0 {
		return false
	}

	advertised := r.advertised()
	nodes := r.cfg.Nodes()
	for id, session := range r.sessions {
		remote := nodes[id].WireGuard
		if remote == nil {
			continue
		}
		current, wanted := tunnel.Choose(advertised, *remote, session)
		if current != wanted || session.Device != current {
			return true
		}
	}
	return false
}

// advance runs the next step of a rotation, starting one if the keys are old, and announces any
// change.
func (r *Rotator) advance(now time.Time) {
	changed, err := r.step(now)
	if err != nil {
		lasting.Error(r.cfg.Log, pollInterval, "failed to save new WireGuard keys; retrying", "err", err)
	}
	if changed {
		r.announceKeys()
	}
}

// announceKeys notifies the agent and the other nodes of a change.
func (r *Rotator) announceKeys() {
	r.changed.Send()
	if err := r.cfg.Announce(); err != nil {
		r.cfg.Log.Error("failed to announce new WireGuard keys; retrying", "err", err)
	}
}

// step runs the local part of advance. It saves new keys before it uses them.
func (r *Rotator) step(now time.Time) (changed bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.announced != r.public {
		return false, nil // the previous step has not finished
	}
	if r.followClock(now) {
		return true, nil
	}
	if r.keys.WaitsForPeer(now, r.sessions, r.cfg.IsUp) {
		r.rotation = tunnel.Rotation{} // the peer gets the usual time to switch once it is back
		return false, nil
	}

	if _, renewing := r.keys.Renewing(); !renewing && r.keys.Due(now) {
		r.keys.Begin(now)
	}
	next, latePeers, ok := r.rotation.Step(r.keys, now, r.sessions, generateKey)
	if !ok {
		return false, nil
	}

	if err := r.cfg.Store.SaveTunnelKeys(next); err != nil {
		r.rotation = tunnel.Rotation{}
		return false, err
	}
	for _, id := range latePeers {
		r.cfg.Log.Warn("rotated a WireGuard key that a peer was still using; the peer will reconnect when it receives the new key",
			"node", id)
	}

	r.use(next)
	return true, nil
}
