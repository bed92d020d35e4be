//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// key describes a cluster key, as reported by a manager or by a node's status.
type key struct {
	Key       string
	Made      time.Time
	Replacing bool
	Waits     []string
}

// The CA, the signing key, the gossip key and the node keys are rotated while workloads send
// traffic, new ones attach, and a worker polls the managers. One node hangs and then stays down
// until the end, and the leader is killed halfway. No request fails, and every node ends up with
// the new keys.
func TestRotateAllKeys(t *testing.T) {
	t.Parallel()
	w := start(t, cluster.Config{Managers: 3, Workers: 3})
	a, b, off := w.Host(4), w.Host(5), w.Host(6)
	w.ok(a, "network", "create", "net")
	w.attach(a, "a", "net")
	e, old := w.attach(b, "b", "net"), w.attach(off, "old", "net")
	done := w.stream(a, "a", e.IPv4.Addr(), old.IPv4.Addr())
	stop := w.pollManagers(a)
	leader, err := w.Leader(t.Context(), a)
	if err != nil {
		t.Fatal(err)
	}
	others := slices.DeleteFunc(slices.Clone(w.Managers()), func(h *lab.Host) bool {
		return h.Name() == leader.Name()
	})

	begun, before := time.Now(), time.Now().Truncate(time.Second)
	if err := off.PauseDaemon(); err != nil {
		t.Fatal(err)
	}
	rotated := make(chan error, 1)
	go func() {
		_, err := w.Do(t.Context(), others[0], "ca", "rotate")
		rotated <- err
	}()
	w.soon(testenv.Timeout, "the CA rotation waits for "+off.Name(), func(ctx context.Context) error {
		var keys []key
		err := cluster.Daemon(others[1]).Get(ctx, "/v1/cluster/keys", &keys)
		if err == nil && !slices.ContainsFunc(keys, func(k key) bool {
			return k.Replacing && slices.Contains(k.Waits, off.Name())
		}) {
			err = fmt.Errorf("keys are %+v", keys)
		}
		return err
	})
	if err := errors.Join(leader.KillDaemon(), off.KillDaemon()); err != nil {
		t.Fatal(err)
	}
	w.reaches(a, "a", w.attach(b, "late", "net"))
	if err := <-rotated; err != nil {
		t.Error(err)
	}
	measured(t, after(begun, "a new CA"))
	begun = time.Now()
	change := map[string]bool{"keys": true}
	if _, err := cluster.Daemon(others[0]).Call(t.Context(), "POST", "/v1/cluster/keys", change); err != nil {
		t.Fatal(err)
	}
	w.soon(testenv.Timeout, "the signing key and the gossip key are rotated", func(ctx context.Context) error {
		return w.replaced(ctx, others[1])
	})
	t.Logf("rotating the other keys took %v", time.Since(begun).Round(time.Millisecond))

	later := w.attach(b, "later", "net")
	if err := errors.Join(b.KillDaemon(), b.StartDaemon(), leader.StartDaemon(), off.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	w.soon(testenv.Timeout, "the node that was down learns the new endpoints", func(context.Context) error {
		return w.ping(off, "old", later.IPv4.Addr())
	})
	w.reaches(a, "a", w.attach(off, "back", "net"))
	stop()
	done()
	for _, h := range w.Hosts() {
		w.soon(testenv.Timeout, h.Name()+" knows the new keys", func(ctx context.Context) error {
			var s struct{ Keys []key }
			err := w.JSON(ctx, h, &s, "status", "--format", "json")
			if err == nil && (len(s.Keys) != 3 || slices.ContainsFunc(s.Keys, func(k key) bool {
				return k.Made.Before(before)
			})) {
				err = fmt.Errorf("keys are %+v", s.Keys)
			}
			return err
		})
	}
}

// replaced returns an error while any key is being rotated.
func (w world) replaced(ctx context.Context, m *lab.Host) error {
	var keys []key
	err := cluster.Daemon(m).Get(ctx, "/v1/cluster/keys", &keys)
	if err == nil && slices.ContainsFunc(keys, func(k key) bool { return k.Replacing }) {
		err = fmt.Errorf("keys are %+v", keys)
	}
	return err
}

// pollManagers sends requests to the managers through a worker until stop is called. Any error
// fails the test.
func (w world) pollManagers(h *lab.Host) (stop func()) {
	ctx, cancel := context.WithCancel(w.t.Context())
	var asking sync.WaitGroup
	asking.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			var nodes []cluster.Node
			if err := cluster.Daemon(h).Get(ctx, "/v1/nodes", &nodes); err != nil && ctx.Err() == nil {
				w.t.Errorf("request %d failed: %v", n, err)
			}
			time.Sleep(20 * time.Millisecond)
		}
	})
	return func() { cancel(); asking.Wait() }
}
