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

// key is one of the cluster's, as a manager or a node's status tells it.
type key struct {
	Key       string
	Made      time.Time
	Replacing bool
	Waits     []string
}

// All keys are replaced: the CA, the signing key, the gossip key and a node's own. Workloads talk
// meanwhile, others are attached, and a worker asks the managers. One node hangs, then is off until it
// is over, and the leader is killed half-way. Nothing is refused, and all are there in the end.
func TestAllKeysAreReplaced(t *testing.T) {
	t.Parallel()
	w := start(t, cluster.Config{Managers: 3, Workers: 3})
	a, b, off := w.Host(4), w.Host(5), w.Host(6)
	w.ok(a, "network", "create", "net")
	w.attach(a, "a", "net")
	e, old := w.attach(b, "b", "net"), w.attach(off, "old", "net")
	done := w.stream(a, "a", e.IPv4.Addr(), old.IPv4.Addr())
	stop := w.polls(a)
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
	w.soon(testenv.Timeout, "the new CA waits for "+off.Name(), func(ctx context.Context) error {
		var keys []key
		err := cluster.Daemon(others[1]).Get(ctx, "/v1/cluster/keys", &keys)
		if err == nil && !slices.ContainsFunc(keys, func(k key) bool {
			return k.Replacing && slices.Contains(k.Waits, off.Name())
		}) {
			err = fmt.Errorf("there are %+v", keys)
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
	w.soon(testenv.Timeout, "the signing key and the gossip key are new", func(ctx context.Context) error {
		return w.replaced(ctx, others[1])
	})
	t.Logf("the other keys are new after %v", time.Since(begun).Round(time.Millisecond))

	later := w.attach(b, "later", "net")
	if err := errors.Join(b.KillDaemon(), b.StartDaemon(), leader.StartDaemon(), off.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	w.soon(testenv.Timeout, "who was off hears of what came meanwhile", func(context.Context) error {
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
				err = fmt.Errorf("it has %+v", s.Keys)
			}
			return err
		})
	}
}

// replaced is an error while a key is being replaced.
func (w world) replaced(ctx context.Context, m *lab.Host) error {
	var keys []key
	err := cluster.Daemon(m).Get(ctx, "/v1/cluster/keys", &keys)
	if err == nil && slices.ContainsFunc(keys, func(k key) bool { return k.Replacing }) {
		err = fmt.Errorf("there are %+v", keys)
	}
	return err
}

// polls has a worker ask the managers again and again, until stop is called. None may refuse it.
func (w world) polls(h *lab.Host) (stop func()) {
	ctx, cancel := context.WithCancel(w.t.Context())
	var asking sync.WaitGroup
	asking.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			var nodes []cluster.Node
			if err := cluster.Daemon(h).Get(ctx, "/v1/nodes", &nodes); err != nil && ctx.Err() == nil {
				w.t.Errorf("request %d is refused: %v", n, err)
			}
			time.Sleep(20 * time.Millisecond)
		}
	})
	return func() { cancel(); asking.Wait() }
}
