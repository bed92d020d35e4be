//go:build linux

package e2e

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// The leader's daemon stands still: its connections stay open, and nothing answers. The first write
// through every other node is soon made all the same, also for callers who give up early and try anew.
func TestTheLeaderHangs(t *testing.T) {
	t.Parallel() // most of it is waiting
	w := start(t, cluster.Config{Managers: 3, Workers: 2})
	for round, patience := range []time.Duration{10 * time.Second, 500 * time.Millisecond} {
		for _, h := range w.Hosts() { // each has asked managers before
			w.ok(h, "network", "create", fmt.Sprintf("before-%d-%s", round, h.Name()))
		}
		leader, err := w.Leader(t.Context(), w.Host(4))
		if err != nil {
			t.Fatal(err)
		}
		if err := leader.PauseDaemon(); err != nil {
			t.Fatal(err)
		}
		hung := time.Now()
		var all sync.WaitGroup
		for _, h := range w.Hosts() {
			if h == leader {
				continue
			}
			all.Go(func() {
				tries, err := w.tryWithin(patience, h, "network", "create", fmt.Sprintf("after-%d-%s", round, h.Name()))
				took := time.Since(hung)
				t.Logf("%s, for whom callers wait %v: written %v after the leader hung, at try %d", h.Name(), patience, took.Round(time.Millisecond), tries)
				if err != nil {
					t.Errorf("%s: the first write failed: %v", h.Name(), err)
				}
			})
		}
		all.Wait()
		if err := leader.ContinueDaemon(); err != nil {
			t.Fatal(err)
		}
		w.soon(testenv.Timeout, "the old leader follows", func(ctx context.Context) error {
			_, err := w.Do(ctx, leader, "network", "inspect", fmt.Sprintf("after-%d-%s", round, w.Host(5).Name()))
			return err
		})
	}
}

// tryWithin runs a command until it succeeds, for 10 s, and gives each try so much time.
func (w world) tryWithin(patience time.Duration, h *lab.Host, args ...string) (tries int, err error) {
	for end := time.Now().Add(10 * time.Second); time.Now().Before(end); {
		tries++
		ctx, cancel := context.WithTimeout(w.t.Context(), patience)
		_, err = w.Do(ctx, h, args...)
		cancel()
		if tries > 1 && err != nil && strings.Contains(err.Error(), "exists already") { // by one whom nobody waited for
			err = nil
		}
		if err == nil || w.t.Context().Err() != nil {
			break
		}
	}
	return tries, err
}
