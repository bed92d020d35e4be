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

// keyStatus describes a cluster key, as reported by a manager or by a node's status.
type keyStatus struct {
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
	env := startCluster(t, cluster.Config{Managers: 3, Workers: 3})
	a, b, offline := env.Host(4), env.Host(5), env.Host(6)
	env.heddle(a, "network", "create", "net")
	env.attach(a, "a", "net")
	e, old := env.attach(b, "b", "net"), env.attach(offline, "old", "net")
	done := env.startPing(a, "a", e.IPv4.Addr(), old.IPv4.Addr())
	stop := env.pollManagers(a)
	leader, err := env.Leader(t.Context(), a)
	if err != nil {
		t.Fatal(err)
	}
	others := slices.DeleteFunc(slices.Clone(env.Managers()), func(h *lab.Host) bool {
		return h.Name() == leader.Name()
	})

	start, before := time.Now(), time.Now().Truncate(time.Second)
	if err := offline.PauseDaemon(); err != nil {
		t.Fatal(err)
	}
	rotated := make(chan error, 1)
	go func() {
		_, err := env.Do(t.Context(), others[0], "ca", "rotate")
		rotated <- err
	}()
	env.waitFor(testenv.Timeout, "the CA rotation waits for "+offline.Name(), func(ctx context.Context) error {
		var keys []keyStatus
		err := cluster.Daemon(others[1]).Get(ctx, "/v1/cluster/keys", &keys)
		if err == nil && !slices.ContainsFunc(keys, func(k keyStatus) bool {
			return k.Replacing && slices.Contains(k.Waits, offline.Name())
		}) {
			err = fmt.Errorf("keys are %+v", keys)
		}
		return err
	})
	if err := errors.Join(leader.KillDaemon(), offline.KillDaemon()); err != nil {
		t.Fatal(err)
	}
	env.checkReachable(a, "a", env.attach(b, "late", "net"))
	if err := <-rotated; err != nil {
		t.Error(err)
	}
	recordMeasurement(t, formatElapsed(start, "a new CA"))
	start = time.Now()
	change := map[string]bool{"keys": true}
	if _, err := cluster.Daemon(others[0]).Call(t.Context(), "POST", "/v1/cluster/keys", change); err != nil {
		t.Fatal(err)
	}
	env.waitFor(testenv.Timeout, "the signing key and the gossip key are rotated", func(ctx context.Context) error {
		return env.checkRotationDone(ctx, others[1])
	})
	t.Logf("rotating the other keys took %v", time.Since(start).Round(time.Millisecond))

	later := env.attach(b, "later", "net")
	if err := errors.Join(b.KillDaemon(), b.StartDaemon(), leader.StartDaemon(), offline.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	env.waitFor(testenv.Timeout, "the node that was down learns the new endpoints", func(context.Context) error {
		return env.ping(offline, "old", later.IPv4.Addr())
	})
	env.checkReachable(a, "a", env.attach(offline, "back", "net"))
	stop()
	done()
	for _, h := range env.Hosts() {
		env.waitFor(testenv.Timeout, h.Name()+" knows the new keys", func(ctx context.Context) error {
			var s struct{ Keys []keyStatus }
			err := env.JSON(ctx, h, &s, "status", "--format", "json")
			if err == nil && (len(s.Keys) != 3 || slices.ContainsFunc(s.Keys, func(k keyStatus) bool {
				return k.Made.Before(before)
			})) {
				err = fmt.Errorf("keys are %+v", s.Keys)
			}
			return err
		})
	}
}

// checkRotationDone returns an error while any key is being rotated.
func (env testEnv) checkRotationDone(ctx context.Context, m *lab.Host) error {
	var keys []keyStatus
	err := cluster.Daemon(m).Get(ctx, "/v1/cluster/keys", &keys)
	if err == nil && slices.ContainsFunc(keys, func(k keyStatus) bool { return k.Replacing }) {
		err = fmt.Errorf("keys are %+v", keys)
	}
	return err
}

// pollManagers sends requests to the managers through a worker until stop is called. Any error
// fails the test.
func (env testEnv) pollManagers(h *lab.Host) (stop func()) {
	ctx, cancel := context.WithCancel(env.t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			var nodes []cluster.Node
			if err := cluster.Daemon(h).Get(ctx, "/v1/nodes", &nodes); err != nil && ctx.Err() == nil {
				env.t.Errorf("request %d failed: %v", n, err)
			}
			time.Sleep(20 * time.Millisecond)
		}
	})
	return func() { cancel(); wg.Wait() }
}
