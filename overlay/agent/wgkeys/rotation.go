//go:build linux

// Package wgkeys keeps this node's WireGuard keys and replaces them while traffic goes on: it
// watches the sessions of both devices, and says which peer is reached by which. overlay/plan/tunnel has
// the rules.
package wgkeys

import (
	"context"
	"crypto/ecdh"
	"crypto/rand"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/store"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/plan/tunnel"
)

const (
	tick        = time.Second
	lookEvery   = 5               // ticks between two looks at the kernel while no key is replaced
	tryEvery    = 10              // ticks between two looks whether this host can encrypt by now
	sessionLife = 3 * time.Minute // WireGuard's Reject-After-Time
)

// Config is what a rotator works with.
type Config struct {
	Kernel *kernel.Kernel
	Store  *store.Store
	Ports  []uint16 // UDP, of the two devices
	Log    *slog.Logger

	Nodes    func() map[overlay.NodeID]overlay.NodeRecord // what nodes say of themselves
	Announce func() error                                 // tells the others what Says has
}

// Rotator owns this node's WireGuard keys. It replaces them when they are old or somebody asks,
// and tells the agent which sessions stand.
type Rotator struct {
	cfg     Config
	changed wake.Signal // for the agent
	asked   wake.Signal // for a replacement

	mu       sync.Mutex
	kind     string // what makes the devices; "" is nothing
	keys     tunnel.Keys
	public   [2]overlay.WireGuardKey // of keys
	told     [2]overlay.WireGuardKey // those that others know: a new one once its device has it
	since    [2]time.Time            // when they were told
	sessions map[overlay.NodeID]tunnel.Session
	received map[peerKey]uint64 // bytes, at the last look
	rotation tunnel.Rotation
	renewed  chan struct{} // closed and replaced when a replacement is done

	problem string // why this host can't encrypt; for Run alone
}

// Open loads this node's keys, or makes them, and sees which sessions stand.
func Open(c Config) (*Rotator, error) {
	r := &Rotator{
		cfg: c, changed: wake.New(), asked: wake.New(),
		renewed: make(chan struct{}),
	}
	r.tryEncryption()
	keys, err := c.Store.LoadTunnelKeys()
	switch {
	case err != nil:
		return nil, err
	case keys != nil:
		r.use(*keys)
	default:
		r.use(tunnel.New(time.Now(), drawKey))
		err = c.Store.SaveTunnelKeys(r.keys)
	}
	r.told, r.since = r.public, r.keys.Made
	r.look()
	return r, err
}

// use goes on with keys. Locked by the caller, or before others run.
func (r *Rotator) use(keys tunnel.Keys) {
	r.keys = keys
	for i, k := range keys.Private {
		r.public[i] = publicKey(k)
	}
}

// tryEncryption finds out whether this host can encrypt, if it could not before. It says whether
// that has changed.
func (r *Rotator) tryEncryption() bool {
	if r.kind != "" {
		return false
	}
	kind, err := r.cfg.Kernel.Encryption()
	if why := fmt.Sprint(err); err != nil && why != r.problem {
		r.cfg.Log.Warn("this node can't take part in encrypted networks", "err", err)
		r.problem = why
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.kind = kind
	return kind != ""
}

// drawKey makes a private key, clamped as Curve25519 wants it (RFC 7748, section 5).
func drawKey() (k [32]byte) {
	_, _ = rand.Read(k[:]) // never fails
	k[0] &= 248
	k[31] = k[31]&127 | 64
	return k
}

func publicKey(private [32]byte) (pub overlay.WireGuardKey) {
	k, err := ecdh.X25519().NewPrivateKey(private[:])
	if err == nil { // any 32 bytes are a key
		copy(pub[:], k.PublicKey().Bytes())
	}
	return pub
}

// says is what others are told of the devices. Locked by the caller.
func (r *Rotator) says() overlay.WireGuard {
	w := overlay.WireGuard{Kind: r.kind}
	for i, k := range r.told {
		w.Tunnels[i] = overlay.Tunnel{
			Key: k, Port: r.cfg.Ports[i], Leaving: r.keys.Leaving[i] || k != r.public[i],
		}
	}
	return w
}

// Says is what others are told of the devices, or nil where this node can't encrypt.
func (r *Rotator) Says() *overlay.WireGuard {
	r.mu.Lock()
	defer r.mu.Unlock()
	if w := r.says(); w.Kind != "" {
		return &w
	}
	return nil
}

// Tunnels is what a plan needs of the devices.
func (r *Rotator) Tunnels() plan.Tunnels {
	r.mu.Lock()
	defer r.mu.Unlock()
	p := plan.Tunnels{Says: r.says(), Seen: r.sessions}
	for i, k := range r.keys.Private {
		p.Keys[i] = datapath.PrivateKey(k)
	}
	return p
}

// Changed signals that Tunnels answers something else.
func (r *Rotator) Changed() <-chan struct{} { return r.changed }

// Rotate replaces both keys and returns when it is done.
func (r *Rotator) Rotate(ctx context.Context) error {
	r.mu.Lock()
	r.keys.Begin(time.Now())
	r.mu.Unlock()
	r.asked.Send()
	httpjson.Waiting(ctx, "peers to use the other WireGuard device while a key is replaced")
	for {
		r.mu.Lock()
		renewing, renewed := r.renewing(), r.renewed
		r.mu.Unlock()
		if !renewing {
			return nil
		}
		select {
		case <-renewed:
		case <-ctx.Done():
			return overlay.Errorf(overlay.Unavailable,
				"gave up waiting; the keys are replaced all the same: %w", ctx.Err())
		}
	}
}

// Run watches the sessions and replaces keys, until ctx ends.
func (r *Rotator) Run(ctx context.Context) error {
	tick := time.NewTicker(tick)
	defer tick.Stop()
	for n := 0; ; n++ {
		if n%lookEvery == 0 || r.moving() {
			r.look()
		}
		r.advance(time.Now())
		if n%tryEvery == tryEvery-1 && r.tryEncryption() {
			r.announceKeys()
		}
		select {
		case <-ctx.Done():
			return nil
		case <-r.asked:
		case <-tick.C:
		}
	}
}

// renewing says whether a key is to be replaced, or was and nobody knows yet. Locked by the caller.
func (r *Rotator) renewing() bool {
	_, renewing := r.keys.Renewing()
	return renewing || r.told != r.public
}

// moving says whether a peer is to be reached by another device than it is, or a key is replaced.
func (r *Rotator) moving() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.renewing() {
		return true
	}
	says, nodes := r.says(), r.cfg.Nodes()
	for id, s := range r.sessions {
		if w := nodes[id].WireGuard; w != nil {
			if now, wanted := tunnel.Choose(says, *w, s); now != wanted || s.By != now {
				return true
			}
		}
	}
	return false
}

// look reads which sessions stand. While it can't, what was seen stays.
func (r *Rotator) look() {
	sessions, err := r.cfg.Kernel.Sessions(plan.TunnelsNS())
	if err != nil {
		r.cfg.Log.Warn("read the WireGuard sessions; trying again", "err", err)
		return
	}
	r.mu.Lock()
	fresh := r.noteNewKeys(sessions, time.Now())
	seen := sessionsByNode(sessions, r.says(), r.cfg.Nodes(), r.since, r.received, time.Now())
	changed := !maps.EqualFunc(seen, r.sessions, tunnel.Session.Alike)
	r.sessions, r.received = seen, map[peerKey]uint64{}
	for _, s := range sessions {
		r.received[peerKey{s.Link, s.Key}] = s.Received
	}
	r.mu.Unlock()
	if changed {
		r.changed.Send()
	}
	if fresh {
		r.announceKeys()
	}
}

// noteNewKeys takes note of new keys that their devices have by now, and says whether there are
// any. Others hear of them only then. So no session with a new key is older than that; one that was
// made while the device still had the old key does not pass for one, and who hears of a key is
// answered at once. Locked by the caller.
func (r *Rotator) noteNewKeys(sessions []hostinfo.Session, now time.Time) (fresh bool) {
	for i, key := range r.public {
		old := func(s hostinfo.Session) bool {
			device, _ := plan.DeviceIndex(s.Link)
			return device == i && overlay.WireGuardKey(s.Own) != key
		}
		if r.told[i] != key && !slices.ContainsFunc(sessions, old) {
			r.told[i], r.since[i], fresh = key, now, true
		}
	}
	if fresh && !r.renewing() {
		close(r.renewed)
		r.renewed = make(chan struct{})
		r.cfg.Log.Info("this node's WireGuard keys are new")
	}
	return fresh
}

// peerKey names the peer of a device.
type peerKey struct {
	link string
	key  datapath.PublicKey
}

// sessionsByNode sorts the kernel's sessions by node. One that was made before others were told of
// this node's present key does not count. received is how much had come at the last look.
func sessionsByNode(
	sessions []hostinfo.Session, says overlay.WireGuard,
	nodes map[overlay.NodeID]overlay.NodeRecord,
	told [2]time.Time, received map[peerKey]uint64, now time.Time,
) map[overlay.NodeID]tunnel.Session {
	type peer struct {
		device int
		key    overlay.WireGuardKey
	}
	owner := map[peer]overlay.NodeID{}
	for id, r := range nodes {
		if r.WireGuard == nil {
			continue
		}
		for i, k := range r.WireGuard.Tunnels {
			owner[peer{i, k.Key}] = id
		}
	}
	out := map[overlay.NodeID]tunnel.Session{}
	for _, s := range sessions {
		i, ok := plan.DeviceIndex(s.Link)
		id, known := owner[peer{i, overlay.WireGuardKey(s.Key)}]
		if !ok || !known {
			continue
		}
		p := out[id]
		if s.Handshake.After(told[i]) && now.Sub(s.Handshake) < sessionLife {
			p.Made[i] = tunnel.Between(says, *nodes[id].WireGuard, i)
		}
		p.Heard[i] = s.Received > received[peerKey{s.Link, s.Key}]
		if s.Routed {
			p.Routed, p.By = true, i
		}
		out[id] = p
	}
	return out
}

// advance takes the replacement of keys a step on, or begins one when they are old, and tells
// of it.
func (r *Rotator) advance(now time.Time) {
	changed, err := r.step(now)
	if err != nil {
		r.cfg.Log.Error("keep new WireGuard keys; trying again", "err", err)
	}
	if !changed {
		return
	}
	r.announceKeys()
}

// announceKeys tells the agent and the other nodes what is new.
func (r *Rotator) announceKeys() {
	r.changed.Send()
	if err := r.cfg.Announce(); err != nil {
		r.cfg.Log.Error("tell of new WireGuard keys; trying again", "err", err)
	}
}

// step does what of it concerns this node alone. New keys are on the disk before they are used.
func (r *Rotator) step(now time.Time) (changed bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.told != r.public {
		return false, nil // the last step is not done
	}
	if _, renewing := r.keys.Renewing(); !renewing && r.keys.Due(now) {
		r.keys.Begin(now)
	}
	next, late, ok := r.rotation.Step(r.keys, now, r.sessions, drawKey)
	if !ok {
		return false, nil
	}
	if err := r.cfg.Store.SaveTunnelKeys(next); err != nil {
		r.rotation = tunnel.Rotation{}
		return false, err
	}
	for _, id := range late {
		r.cfg.Log.Warn("a WireGuard key was replaced while a peer still used it; it follows when it hears of the new one", "node", id)
	}
	r.use(next)
	return true, nil
}
