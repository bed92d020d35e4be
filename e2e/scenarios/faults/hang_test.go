//go:build linux

package faults

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// The leader's daemon hangs: its connections stay open, but it does not respond. The first write
// through every other node still succeeds promptly, even for clients that time out early and retry.
func TestHungLeader(t *testing.T) {
	harness.Parallel(t) // mostly idle
	env := harness.StartCluster(t, cluster.Config{Managers: 3, Workers: 2})
	for round, timeout := range []time.Duration{10 * time.Second, 500 * time.Millisecond} {
		for _, h := range env.Hosts() { // give every node a connection to the managers
			env.Heddle(h, "network", "create", fmt.Sprintf("before-%d-%s", round, h.Name()))
		}
		leader, err := env.Leader(t.Context(), env.Host(4))
		if err != nil {
			t.Fatal(err)
		}
		if err := leader.PauseDaemon(); err != nil {
			t.Fatal(err)
		}
		hung := time.Now()
		var wg sync.WaitGroup
		for _, h := range env.Hosts() {
			if h == leader {
				continue
			}
			wg.Go(func() {
				tries, err := retryWithTimeout(env, timeout, h, "network", "create", fmt.Sprintf("after-%d-%s", round, h.Name()))
				took := time.Since(hung)
				t.Logf("%s, client timeout %v: write succeeded %v after the leader hung, on attempt %d", h.Name(), timeout, took.Round(time.Millisecond), tries)
				if err != nil {
					t.Errorf("%s: the first write failed: %v", h.Name(), err)
				}
			})
		}
		wg.Wait()
		if err := leader.ContinueDaemon(); err != nil {
			t.Fatal(err)
		}
		env.WaitFor(testenv.Timeout, "the old leader catches up", func(ctx context.Context) error {
			_, err := env.Do(ctx, leader, "network", "inspect", fmt.Sprintf("after-%d-%s", round, env.Host(5).Name()))
			return err
		})
	}
}

// retryWithTimeout retries a command for up to 10 s until it succeeds. The timeout applies to each
// attempt.
func retryWithTimeout(env harness.Env, timeout time.Duration, h *lab.Host, args ...string) (tries int, err error) {
	for end := time.Now().Add(10 * time.Second); time.Now().Before(end); {
		tries++
		ctx, cancel := context.WithTimeout(env.T.Context(), timeout)
		_, err = env.Do(ctx, h, args...)
		cancel()
		if tries > 1 && err != nil && strings.Contains(err.Error(), "already exists") { // an attempt that timed out has succeeded
			err = nil
		}
		if err == nil || env.T.Context().Err() != nil {
			break
		}
	}
	return tries, err
}
