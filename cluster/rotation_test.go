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
	if err != nil || bytes.Equal(h.cred.Identity().CA, h.clusterState().CA) {
		return err
	}
	id, err := h.client.Renew(ctx, h.cred.Identity())
	if err == nil {
		err = h.cred.Set(id)
	}
	return err
}

// generateLoad makes the hosts contact each other on new connections until stop is called. Errors
// fail the test unless a host is marked down.
func generateLoad(t *testing.T, hosts []*host) (down func(*host), stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var mu sync.Mutex
	off := map[*host]bool{}
	isDown := func(h *host) bool { mu.Lock(); defer mu.Unlock(); return off[h] }
	attempts := 0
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
					attempts++
					mu.Unlock()
				}
				time.Sleep(5 * time.Millisecond)
			}
		})
	}
	return func(h *host) { mu.Lock(); defer mu.Unlock(); off[h] = true }, func() {
		cancel()
		all.Wait()
		if attempts < 30 {
			t.Errorf("only %d connections were tried", attempts)
		}
	}
}

// All keys are rotated while all nodes keep opening new connections. One node is slow to take them,
// the leader stops midway, another node is offline throughout, and one joins with an older token.
// No connection is refused.
func TestRotateAllKeysUnderLoad(t *testing.T) {
	hosts := threeManagers(t)
	l := leader(t, hosts)
	var tok overlay.TokenReply
	if err := l.do("POST", "/v1/tokens", overlay.TokenRequest{Role: overlay.Worker}, &tok); err != nil {
		t.Fatal(err)
	}
	slow, offline := join(t, l, "slow", tok.Token), join(t, l, "away", tok.Token)
	preLevelHello, at := offline.clusterState(), offline.port.Addr()
	offline.shutdown()
	for _, h := range append(hosts, slow) {
		h.fakeObserver.mu.Lock()
		h.fakeObserver.down[offline.id.Node] = true
		h.fakeObserver.mu.Unlock()
	}
	down, stop := generateLoad(t, append(slices.Clone(hosts), slow))
	slow.node.withholdKeyConfirmation(true)
	if _, err := l.manager.ReplaceKeys(ctx(t), overlay.KeyChange{CA: true, Keys: true}); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the rotation to wait for the slow node", func() bool {
		rows, _ := l.manager.Keys(t.Context())
		return slices.ContainsFunc(rows, func(r overlay.KeyRow) bool {
			return r.Replacing && slices.Equal(r.Waits, []string{"slow"})
		})
	})
	down(l)
	l.stopRole()
	l.stopRole = nil
	hosts = slices.DeleteFunc(hosts, func(h *host) bool { return h == l })
	for _, h := range hosts {
		h.fakeObserver.mu.Lock()
		h.fakeObserver.down[l.id.Node] = true
		h.fakeObserver.mu.Unlock()
	}
	next := leader(t, hosts)
	slow.node.withholdKeyConfirmation(false)
	eventually(t, "the rotation to finish", func() bool {
		rows, _ := next.manager.Keys(t.Context())
		return !slices.ContainsFunc(rows, func(r overlay.KeyRow) bool { return r.Replacing })
	})
	stop()
	old := preLevelHello.Ring[0].ID
	for _, h := range append(hosts, slow) {
		eventually(t, "new keys of "+h.name, func() bool {
			f := h.clusterState()
			return len(f.Ring) == 1 && f.Ring[0].ID != old && len(f.GossipKeys) == 1
		})
		f := h.clusterState()
		if bytes.Equal(f.CA, preLevelHello.CA) || !bytes.Equal(h.cred.Identity().CA, f.CA) ||
			bytes.Equal(f.GossipKeys[0], preLevelHello.GossipKeys[0]) {
			t.Errorf("%s still uses an old key", h.name)
		}
		if err := f.Trust().CheckRing(); err != nil {
			t.Error(err)
		}
	}

	returned := newHost(t, "away")
	returned.listen(offline.id, at, rpc.Managers(preLevelHello))
	returned.watch(preLevelHello)
	returned.runWorker()
	if err := returned.do("GET", "/v1/nodes", nil, nil); err != nil {
		t.Errorf("the returning node was refused: %v", err)
	}
	eventually(t, "cluster state on the returning node", func() bool { return returned.clusterState().Ring[0].ID != old })
	if err := returned.takeKeys(ctx(t), 0); err != nil {
		t.Errorf("the returning node got no certificate: %v", err)
	}
	fresh := join(t, next, "fresh", tok.Token)
	for _, h := range []*host{returned, fresh, slow} {
		for _, to := range []*host{returned, fresh, slow, next} {
			if _, err := rpc.Greet(ctx(t), h.cred, to.id.Node, to.port.Addr()); err != nil {
				t.Errorf("%s is refused by %s: %v", h.name, to.name, err)
			}
		}
	}
}

// A removed node's certificate is soon rejected by all managers and workers.
func TestRemovalRevokesCertificateOnAllNodes(t *testing.T) {
	hosts := threeManagers(t)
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
	for _, removed := range []*host{join(t, l, "worker", tok.Token), manager} {
		hosts = slices.DeleteFunc(hosts, func(h *host) bool { return h == removed })
		accepted := func(h *host) bool {
			_, err := rpc.Greet(ctx(t), removed.cred, h.id.Node, h.port.Addr())
			return err == nil
		}
		for _, h := range hosts {
			eventually(t, "contact with "+h.name, func() bool { return accepted(h) })
		}
		if err := l.do("DELETE", "/v1/nodes/"+removed.name+"?force=1", nil, nil); err != nil {
			t.Fatal(err)
		}
		for _, h := range hosts {
			h.watcher.Leave(l.manager.StateFor(l.id.Node).Removals) // as gossip would
			eventually(t, "rejection by "+h.name, func() bool { return !accepted(h) })
		}
	}
}
