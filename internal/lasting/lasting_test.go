package lasting

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

type keeper struct {
	slog.Handler
	failures *Failures
}

func (k keeper) Failures() *Failures { return k.failures }

func TestOnlyLastingFailuresAreListed(t *testing.T) {
	for name, c := range map[string]struct {
		attempts     int
		retry, pause time.Duration
		after        time.Duration // the last attempt
		want         bool
	}{
		"one attempt":        {1, 20 * time.Second, 0, 25 * time.Second, false},
		"a short failure":    {20, time.Second, time.Second, 0, false},
		"a long failure":     {40, time.Second, time.Second, 0, true},
		"slow attempts":      {6, time.Second, 8 * time.Second, 0, true},
		"after the recovery": {40, time.Second, time.Second, time.Second + attemptTime, false},
		"separate failures":  {40, time.Second, time.Minute, 0, false},
		"without a retry":    {1, Never, 0, time.Hour, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			log := slog.New(keeper{slog.DiscardHandler, &Failures{}})
			began := time.Now().Add(c.pause)
			for range c.attempts {
				time.Sleep(c.pause)
				Warn(log, c.retry, "failed", "err", errors.New("a\nb"))
			}
			time.Sleep(c.after)

			got := Of(log).Current()
			if (len(got) == 1) != c.want || c.want && (!got[0].Since.Equal(began) || got[0].Details != "err: a, b") {
				t.Errorf("%s: got %+v, want it listed: %v", name, got, c.want)
			}
		})
	}
}

func TestSetFailureLastsUntilSuccess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var logged strings.Builder
		log := slog.New(keeper{slog.NewTextHandler(&logged, nil), &Failures{}})
		failure := errors.New("no socket")

		for i, step := range []struct {
			err           error
			wait          time.Duration
			listed, lines int
		}{
			{failure, 20 * time.Second, 0, 1},
			{failure, 20 * time.Second, 1, 1},
			{failure, time.Hour, 1, 1},
			{nil, 0, 0, 1},
			{failure, 0, 0, 2},
		} {
			Set(log, "failed", step.err)
			time.Sleep(step.wait)
			if got := Of(log).Current(); len(got) != step.listed || strings.Count(logged.String(), "\n") != step.lines {
				t.Errorf("step %d: listed %+v, and logged:\n%s", i, got, &logged)
			}
		}
	})
}
