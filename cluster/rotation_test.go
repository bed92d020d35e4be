package cluster

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

// takeKeys does what a daemon does when the leader asks whether it has the keys of a revision.
func (h *host) takeKeys(ctx context.Context, revision uint64) error {
	err := h.watcher.Await(ctx, func(f *overlay.ClusterState) bool { return f.Revision >= revision })
	if err != nil || bytes.Equal(h.cred.Identity().CA, h.facts().CA) {
		return err
	}
	id, err := h.client.Renew(ctx, h.cred.Identity())
	if err == nil {
		err = h.cred.Set(id)
	}
	return err
}

// load makes the hosts contact each other on new connections until stop is called. Errors fail the
// test unless a host is marked down.
func load(t *testing.T, hosts []*host) (down func(*host), stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var mu sync.Mutex
	off := map[*host]bool{}
	isDown := func(h *host) bool { mu.Lock(); defer mu.Unlock(); return off[h] }
	asked := 0
	var all sync.WaitGroup
	for _, from := range hosts {
		all.Go(func() {
			for ctx.Err() == nil && !isDown(from) {
				from.client.Close()
				if err := from.do("GET", "/v1/nodes", nil, nil); err != nil && !isDown(from) {
					t.Errorf("%s is refused by the managers: %v", from.name, err)
				}
				for _, to := range hosts {
					_, err := rpc.Greet(ctx, from.cred, to.id.Node, to.port.Addr())
					if err != nil && ctx.Err() == nil && !isDown(to) && !isDown(from) {
						t.Errorf("%s is refused by %s: %v", from.name, to.name, err)
					}
					mu.Lock()
					asked++
					mu.Unlock()
				}
				time.Sleep(5 * time.Millisecond)
			}
		})
	}
	return func(h *host) { mu.Lock(); defer mu.Unlock(); off[h] = true }, func() {
		cancel()
		all.Wait()
		if asked < 30 {
			t.Errorf("only %d connections were tried", asked)
		}
	}
}

// All keys are rotated while all nodes keep opening new connections. One node is slow to take them,
// the leader stops midway, another node is offline throughout, and one joins with an older token.
// No connection is refused.
func TestRotateAllKeysUnderLoad(t *testing.T) {
	hosts := three(t)
	l := leader(t, hosts)
	var tok overlay.TokenReply
	if err := l.do("POST", "/v1/tokens", overlay.TokenRequest{Role: overlay.Worker}, &tok); err != nil {
		t.Fatal(err)
	}
	slow, away := join(t, l, "slow", tok.Token), join(t, l, "away", tok.Token)
	before, at := away.facts(), away.port.Addr()
	away.end()
	for _, h := range append(hosts, slow) {
		h.view.mu.Lock()
		h.view.down[away.id.Node] = true
		h.view.mu.Unlock()
	}
	down, stop := load(t, append(slices.Clone(hosts), slow))
	slow.holder.keepKeys(true)
	if _, err := l.manager.ReplaceKeys(ctx(t), overlay.KeyChange{CA: true, Keys: true}); err != nil {
		t.Fatal(err)
	}
	eventually(t, "wait for the node that is slow", func() bool {
		rows, _ := l.manager.Keys(t.Context())
		return slices.ContainsFunc(rows, func(r overlay.KeyRow) bool {
			return r.Replacing && slices.Equal(r.Waits, []string{"slow"})
		})
	})
	down(l)
	l.quit()
	l.quit = nil
	hosts = slices.DeleteFunc(hosts, func(h *host) bool { return h == l })
	for _, h := range hosts {
		h.view.mu.Lock()
		h.view.down[l.id.Node] = true
		h.view.mu.Unlock()
	}
	next := leader(t, hosts)
	slow.holder.keepKeys(false)
	eventually(t, "end", func() bool {
		rows, _ := next.manager.Keys(t.Context())
		return !slices.ContainsFunc(rows, func(r overlay.KeyRow) bool { return r.Replacing })
	})
	stop()
	old := before.Ring[0].ID
	for _, h := range append(hosts, slow) {
		eventually(t, "new keys of "+h.name, func() bool {
			f := h.facts()
			return len(f.Ring) == 1 && f.Ring[0].ID != old && len(f.GossipKeys) == 1
		})
		f := h.facts()
		if bytes.Equal(f.CA, before.CA) || !bytes.Equal(h.cred.Identity().CA, f.CA) ||
			bytes.Equal(f.GossipKeys[0], before.GossipKeys[0]) {
			t.Errorf("%s still uses an old key", h.name)
		}
		if err := f.Trust().CheckRing(); err != nil {
			t.Error(err)
		}
	}

	back := newHost(t, "away")
	back.enter(away.id, at, rpc.Managers(before))
	back.watch(before)
	back.runWorker()
	if err := back.do("GET", "/v1/nodes", nil, nil); err != nil {
		t.Errorf("the returning node was refused: %v", err)
	}
	eventually(t, "cluster state on the returning node", func() bool { return back.facts().Ring[0].ID != old })
	if err := back.takeKeys(ctx(t), 0); err != nil {
		t.Errorf("the returning node got no certificate: %v", err)
	}
	fresh := join(t, next, "fresh", tok.Token)
	for _, h := range []*host{back, fresh, slow} {
		for _, to := range []*host{back, fresh, slow, next} {
			if _, err := rpc.Greet(ctx(t), h.cred, to.id.Node, to.port.Addr()); err != nil {
				t.Errorf("%s is refused by %s: %v", h.name, to.name, err)
			}
		}
	}
}

// A removed node's certificate is soon rejected by all managers and workers.
func TestRemovalRevokesCertificateOnAllNodes(t *testing.T) {
	hosts := three(t)
	l := leader(t, hosts)
	var tok overlay.TokenReply
	if err := l.do("POST", "/v1/tokens", overlay.TokenRequest{Role: overlay.Worker}, &tok); err != nil {
		t.Fatal(err)
	}
	for i := range 3 {
		hosts = append(hosts, join(t, l, fmt.Sprint("w", i), tok.Token))
	}
	manager := hosts[0]
	if manager == l {
		manager = hosts[1]
	}
	for _, gone := range []*host{join(t, l, "worker", tok.Token), manager} {
		hosts = slices.DeleteFunc(hosts, func(h *host) bool { return h == gone })
		accepted := func(h *host) bool {
			_, err := rpc.Greet(ctx(t), gone.cred, h.id.Node, h.port.Addr())
			return err == nil
		}
		for _, h := range hosts {
			eventually(t, "contact with "+h.name, func() bool { return accepted(h) })
		}
		if err := l.do("DELETE", "/v1/nodes/"+gone.name+"?force=1", nil, nil); err != nil {
			t.Fatal(err)
		}
		for _, h := range hosts {
			h.watcher.Leave(l.manager.FactsFor(l.id.Node).Removals) // as gossip would
			eventually(t, "rejection by "+h.name, func() bool { return !accepted(h) })
		}
	}
}
