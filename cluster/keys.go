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
	keyLevel    = 6                // with which nodes say whether they have the keys
	keyTime     = 10 * time.Second // for those of older builds to take them over
	keyPatience = time.Minute      // with members that do not say that they have them
)

// keys replaces the cluster's keys: the gossip key when a node that was removed knows it, and any
// when it is old, or somebody asks for it. Each step waits for all members that live to have what
// they need for it.
type keys struct {
	*consensus
	holders *rpc.Holders

	mu   sync.Mutex
	have keyholders
}

// keyholders are the members that are known to have the keys of a revision.
type keyholders struct {
	since uint64
	begun time.Time
	are   map[overlay.NodeID]bool
	lack  []string // names of those that did not say so when they were asked last
}

// replace takes one step at most, and is called again when that is done.
func (ks *keys) replace(ctx context.Context) error {
	v := ks.state.View()
	if v.Level < keyLevel {
		return nil
	}
	step := v.KeyStep()
	switch {
	case v.GossipKeyIsKnown():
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
	case step.Since > 0 && !ks.held(ctx, v, step):
		return nil
	}
	if err := failpoint.At("rotate/step"); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, dutyTimeout)
	defer cancel()
	_, err := propose[state.KeysResult](ctx, ks.consensus, "", step.Next)
	if err == nil {
		err = failpoint.At("rotate/next")
	}
	if err == nil && step.Key != "" && !ks.state.View().Replacing(step.Key) {
		ks.Log.Info("the cluster has a new " + step.Key)
	}
	return err
}

// due is a key that is older than the cluster's settings want, or "". It stays while members can't
// follow.
func (ks *keys) due(v *state.View) string {
	if v.Level < overlay.KeysLevel || len(ks.unable(v)) > 0 {
		return ""
	}
	for _, k := range v.Params.Keys(v.Made) {
		if !k.Due.IsZero() && ks.Now().After(k.Due) {
			return k.Key
		}
	}
	return ""
}

// unable names the members whose build can't follow a new CA or signing key.
func (ks *keys) unable(v *state.View) []string {
	all := slices.Collect(maps.Values(v.Nodes))
	slices.SortFunc(all, func(a, b overlay.Node) int { return int(a.Number) - int(b.Number) })
	return overlay.Behind(overlay.KeysLevel, all, ks.Observer.Record)
}

// newKey begins to replace a key.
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

// held says whether all members that live have the keys that a step needs. One that is away gets
// them from a manager when it is back.
func (ks *keys) held(ctx context.Context, v *state.View, step state.KeyStep) bool {
	ks.mu.Lock()
	if ks.have.since != step.Since {
		ks.have = keyholders{step.Since, ks.Now(), map[overlay.NodeID]bool{}, nil}
	}
	waited, are := ks.Now().Sub(ks.have.begun), maps.Clone(ks.have.are)
	ks.mu.Unlock()
	away := ks.Observer.Suspended()
	asked := slices.DeleteFunc(slices.Sorted(maps.Keys(v.Nodes)), func(id overlay.NodeID) bool {
		_, is := away[id]
		return is || are[id]
	})
	var mu sync.Mutex
	var lack []string
	var g errgroup.Group
	g.SetLimit(askWidth)
	for _, id := range asked {
		g.Go(func() error {
			has := ks.hasKeys(ctx, id, step.Since, waited)
			mu.Lock()
			defer mu.Unlock()
			if are[id] = has; !has {
				lack = append(lack, v.Nodes[id].Name)
			}
			return nil
		})
	}
	_ = g.Wait()
	slices.Sort(lack)
	ks.mu.Lock()
	ks.have.are, ks.have.lack = are, lack
	ks.mu.Unlock()
	if len(lack) > 0 && waited > keyPatience && ctx.Err() == nil {
		ks.Log.Warn("the "+step.Key+" is replaced without nodes that do not answer; they get the new one from a manager",
			"nodes", lack)
		return true
	}
	return len(lack) == 0
}

// hasKeys says whether a node has what it needs, or is away: it gets that when it is back.
func (ks *keys) hasKeys(
	ctx context.Context, id overlay.NodeID, since uint64, waited time.Duration,
) bool {
	if r, said := ks.Observer.Record(id); said && r.Hello.Level() < keyLevel {
		return waited > keyTime
	}
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	err := ks.holders.Of(id).TakeKeys(ctx, since)
	return err == nil || errors.Is(err, syscall.ECONNREFUSED) // its daemon does not run
}

// Keys are the cluster's keys, each with the nodes for which its replacement waits.
func (ks *keys) Keys(context.Context) ([]overlay.KeyRow, error) {
	v := ks.state.View()
	if v.Level < overlay.KeysLevel { // nobody keeps how old they are
		return []overlay.KeyRow{}, nil
	}
	step, rows := v.KeyStep(), v.Params.Keys(v.Made)
	ks.mu.Lock()
	defer ks.mu.Unlock()
	for i := range rows {
		k := &rows[i]
		k.Replacing = v.Replacing(k.Key)
		if k.Key == step.Key && step.Since == ks.have.since {
			k.Waits = ks.have.lack
		}
	}
	return rows, nil
}

// ReplaceKeys begins to replace keys, where that is not under way. The leader goes on with it, and
// the next one, whoever asks.
func (ks *keys) ReplaceKeys(ctx context.Context, c overlay.KeyChange) ([]overlay.KeyRow, error) {
	v := ks.state.View()
	if unable := ks.unable(v); len(unable) > 0 {
		return nil, overlay.Waits("replacing the cluster's keys", overlay.KeysLevel, unable)
	}
	for _, k := range []struct {
		key   string
		asked bool
	}{{overlay.KeyCA, c.CA}, {overlay.KeySigning, c.Keys}, {overlay.KeyGossip, c.Keys}} {
		if !k.asked || v.Replacing(k.key) {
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
