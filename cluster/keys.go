package cluster

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/internal/failpoint"
	"github.com/heddle-net/heddle/overlay"
)

const (
	keyLevel            = 6                // first level at which nodes confirm new keys
	unconfirmedKeyDelay = 10 * time.Second // time allowed for older builds, which do not confirm
	keyConfirmTimeout   = time.Minute      // how long to wait for confirmations
)

// keys rotates the cluster's keys when they are due or on request, and the gossip key when a
// removed node knows it. Each step waits until all live members have the keys that it depends on.
type keys struct {
	*consensus
	nodeClient *rpc.NodeClient

	mu            sync.Mutex
	confirmations keyConfirmations
}

// keyConfirmations tracks which members have the keys of one revision.
type keyConfirmations struct {
	since     uint64
	begun     time.Time
	confirmed map[overlay.NodeID]bool
	missing   []string // names of members that did not confirm in the last round
}

// rotate performs at most one rotation step. The resulting state change triggers the next call.
func (ks *keys) rotate(ctx context.Context) error {
	v := ks.state.View()
	if v.Level < keyLevel {
		return nil
	}
	step := v.KeyStep()
	switch {
	case v.GossipKeyIsExposed():
		step.Next = ks.newGossipKey()
	case step.Next == nil:
		key := ks.due(v)
		if key == "" {
			return nil
		}
		var err error
		if step.Next, err = ks.newKey(key); err != nil {
			return err
		}
	case step.Since > 0 && !ks.confirmed(ctx, v, step):
		return nil
	}
	if err := failpoint.At("rotate/step"); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, leaderTaskTimeout)
	defer cancel()
	_, err := propose[state.KeysResult](ctx, ks.consensus, "", step.Next)
	if err == nil {
		err = failpoint.At("rotate/next")
	}
	if err == nil && step.Key != "" && !ks.state.View().IsRotating(step.Key) {
		ks.Log.Info("rotated the cluster's " + step.Key)
	}
	return err
}

// due returns a key that is due for rotation, or "". Nothing is due while a member is too old to
// support rotation.
func (ks *keys) due(v *state.View) string {
	if v.Level < overlay.KeysLevel || ks.hasOutdatedNodes(v) {
		return ""
	}
	for _, k := range v.Params.Keys(v.Made) {
		if !k.Due.IsZero() && ks.Now().After(k.Due) {
			return k.Key
		}
	}
	return ""
}

// hasOutdatedNodes reports whether any member is not known to support rotating the CA or signing key.
func (ks *keys) hasOutdatedNodes(v *state.View) bool {
	return len(overlay.Behind(overlay.KeysLevel, slices.Collect(maps.Values(v.Nodes)), ks.Observer.Record)) > 0
}

// newKey returns the command that starts the rotation of a key.
func (ks *keys) newKey(key string) (state.Command, error) {
	v, now := ks.state.View(), ks.Now()
	switch key {
	case overlay.KeyGossip:
		return ks.newGossipKey(), nil
	case overlay.KeySigning:
		seed := make([]byte, ed25519.SeedSize)
		_, _ = rand.Read(seed) // never fails
		return state.RotateSigningKey{Seed: seed, Now: now.Unix()}, nil
	}
	ca, err := pki.LoadCA(v.CA, v.CAKey)
	if err != nil {
		return nil, err
	}
	next, cross, err := ca.Next(v.Cluster, now)
	if err != nil {
		return nil, err
	}
	former, err := pki.Former(v.CA, cross, next.Cert.Raw, v.Former)
	return state.RotateCA{
		CA: next.Cert.Raw, Key: next.Key, Former: former, Now: now.Unix(),
	}, err
}

func (ks *keys) newGossipKey() state.Command {
	next := state.RotateGossipKey{Key: make([]byte, 32)}
	_, _ = rand.Read(next.Key) // never fails
	if ks.state.Level() >= overlay.KeysLevel {
		next.Now = ks.Now().Unix()
	}
	return next
}

// confirmed reports whether all live members have the keys that a step needs. Unreachable members
// get them from a manager when they return.
func (ks *keys) confirmed(ctx context.Context, v *state.View, step state.KeyStep) bool {
	ks.mu.Lock()
	if ks.confirmations.since != step.Since {
		ks.confirmations = keyConfirmations{step.Since, ks.Now(), map[overlay.NodeID]bool{}, nil}
	}
	waited, confirmed := ks.Now().Sub(ks.confirmations.begun), maps.Clone(ks.confirmations.confirmed)
	ks.mu.Unlock()
	suspended := ks.Observer.Suspended()
	pending := slices.DeleteFunc(slices.Sorted(maps.Keys(v.Nodes)), func(id overlay.NodeID) bool {
		_, down := suspended[id]
		return down || confirmed[id]
	})
	var mu sync.Mutex
	var missing []string
	var g errgroup.Group
	g.SetLimit(nodeConcurrency)
	for _, id := range pending {
		g.Go(func() error {
			has := ks.hasKeys(ctx, id, step.Since, waited)
			mu.Lock()
			defer mu.Unlock()
			if confirmed[id] = has; !has {
				missing = append(missing, v.Nodes[id].Name)
			}
			return nil
		})
	}
	_ = g.Wait()
	slices.Sort(missing)
	ks.mu.Lock()
	ks.confirmations.confirmed, ks.confirmations.missing = confirmed, missing
	ks.mu.Unlock()
	if len(missing) > 0 && waited > keyConfirmTimeout && ctx.Err() == nil {
		ks.Log.Warn("rotating the "+step.Key+" without waiting for unreachable nodes; they will get it from a manager",
			"nodes", missing)
		return true
	}
	return len(missing) == 0
}

// hasKeys reports whether a node has the keys, or is down and will get them when it returns.
func (ks *keys) hasKeys(
	ctx context.Context, id overlay.NodeID, since uint64, waited time.Duration,
) bool {
	if r, known := ks.Observer.Record(id); known && r.Hello.Level() < keyLevel {
		return waited > unconfirmedKeyDelay
	}
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	err := ks.nodeClient.Of(id).ConfirmKeys(ctx, since)
	return err == nil || errors.Is(err, syscall.ECONNREFUSED) // its daemon is not running
}

// Keys returns the cluster's keys, each with the nodes that its rotation is waiting for.
func (ks *keys) Keys(context.Context) ([]overlay.KeyRow, error) {
	v := ks.state.View()
	if v.Level < overlay.KeysLevel { // creation times are not recorded
		return []overlay.KeyRow{}, nil
	}
	step, rows := v.KeyStep(), v.Params.Keys(v.Made)
	ks.mu.Lock()
	defer ks.mu.Unlock()
	for i := range rows {
		k := &rows[i]
		k.Replacing = v.IsRotating(k.Key)
		if k.Key == step.Key && step.Since == ks.confirmations.since {
			k.Waits = ks.confirmations.missing
		}
	}
	return rows, nil
}

// ReplaceKeys starts rotating the requested keys, unless they are already being rotated. The
// current leader, and any later one, completes the rotation in the background.
func (ks *keys) ReplaceKeys(ctx context.Context, c overlay.KeyChange) ([]overlay.KeyRow, error) {
	if err := ks.requireOnAllNodes(ctx, overlay.KeysLevel, "rotating the cluster's keys"); err != nil {
		return nil, err
	}
	v := ks.state.View()
	for _, k := range []struct {
		key       string
		requested bool
	}{{overlay.KeyCA, c.CA}, {overlay.KeySigning, c.Keys}, {overlay.KeyGossip, c.Keys}} {
		if !k.requested || v.IsRotating(k.key) {
			continue
		}
		next, err := ks.newKey(k.key)
		if err == nil {
			_, err = propose[state.KeysResult](ctx, ks.consensus, k.key, next)
		}
		if err != nil {
			return nil, err
		}
	}
	return ks.Keys(ctx)
}
