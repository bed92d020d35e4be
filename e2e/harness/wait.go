//go:build linux

package harness

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// WaitFor retries step and fails the test unless it succeeds within d.
func (env Env) WaitFor(d time.Duration, what string, step func(context.Context) error) {
	env.T.Helper()
	if err := Eventually(env.T.Context(), d, step); err != nil {
		env.T.Errorf("%s: %v", what, err)
	}
}

// Eventually is cluster.Eventually for steps that start processes. It pauses after each failed attempt, so
// that polling does not starve other tests of CPU.
func Eventually(ctx context.Context, d time.Duration, step func(context.Context) error) error {
	first := time.Now()
	return cluster.Eventually(ctx, d, func(ctx context.Context) error {
		start := time.Now()
		err := step(ctx)
		if err != nil {
			time.Sleep(pollPause(time.Since(start), time.Since(first), d))
		}
		return err
	})
}

// pollPause returns at least the duration of an attempt. A long wait is mostly for a timer, so its pauses
// grow, but they stay short enough to notice a state that lasts for a second.
func pollPause(attempt, waited, timeout time.Duration) time.Duration {
	const maxBackoff = 200 * time.Millisecond
	return min(max(attempt, min(waited/5, maxBackoff)), timeout/20)
}

// AwaitPrints waits until a shell command prints all of words.
func (env Env) AwaitPrints(h *lab.Host, line string, words ...string) {
	env.T.Helper()
	env.WaitFor(SlowTimeout, fmt.Sprintf("%s prints %q", line, words), func(context.Context) error {
		out := env.Transcript(h.Name(), line)
		if slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(out, word) }) {
			return errors.New(out)
		}
		return nil
	})
}

// AwaitOutput repeats a command until its output contains want, and stops the test otherwise.
func (env Env) AwaitOutput(h *lab.Host, want string, args ...string) {
	env.T.Helper()
	env.Must(Eventually(env.T.Context(), SlowTimeout, func(ctx context.Context) error {
		out, err := h.Output(ctx, args...)
		if !strings.Contains(strings.Join(strings.Fields(out), " "), want) {
			return fmt.Errorf("%v on %s: got %q (%v), want %q", args, h.Name(), out, err, want)
		}
		return nil
	}))
}

// AwaitShell waits until a shell condition holds on a host.
func (env Env) AwaitShell(h *lab.Host, condition string) {
	env.T.Helper()
	env.WaitFor(time.Minute, condition, func(ctx context.Context) error { return h.Run(ctx, "sh", "-ec", condition) })
	if env.T.Failed() {
		env.T.FailNow()
	}
}

// AwaitLines waits until a command prints exactly the wanted lines, in any order.
func (env Env) AwaitLines(h *lab.Host, want []string, args ...string) {
	env.T.Helper()
	env.WaitFor(SlowTimeout, fmt.Sprint(h.Name(), args), func(ctx context.Context) error {
		out, err := env.Do(ctx, h, args...)
		if got := strings.Fields(out); err == nil && !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))) {
			err = fmt.Errorf("got %q, want %q", got, want)
		}
		return err
	})
}

// WaitForOutput waits until the output of a heddle command on h contains all of want.
func (env Env) WaitForOutput(h *lab.Host, args []string, want ...string) {
	env.T.Helper()
	env.WaitFor(SlowTimeout, fmt.Sprint(h.Name(), ": heddle ", args), func(ctx context.Context) error {
		out, err := env.Do(ctx, h, args...)
		for _, w := range want {
			if err == nil && !strings.Contains(out, w) {
				err = fmt.Errorf("the output lacks %q:\n%s", w, out)
			}
		}
		return err
	})
}
