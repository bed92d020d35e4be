package probes

import (
	"context"
	"errors"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// The cause is a timeout only if the backend's last answer, however late, was no error.
func TestSlowAnswers(t *testing.T) {
	type answer struct {
		after time.Duration
		err   error
	}
	const delay = 600 * time.Millisecond
	refused := errors.New("refused")
	passes, refuses := answer{}, answer{err: refused}
	slow, refusesSlowly, hangs := answer{after: delay}, answer{delay, refused}, answer{after: time.Hour}

	for name, c := range map[string]struct {
		published string
		phases    []answer
		want      string
	}{
		"slow from the start":      {"starting", []answer{slow}, "starting: timed out"},
		"slow once it listens":     {"starting", []answer{refuses, slow}, "starting: timed out"},
		"hangs":                    {"starting", []answer{passes, hangs}, "unhealthy: timed out"},
		"recovers":                 {"healthy", []answer{hangs, passes}, "healthy"},
		"standby hangs":            {"healthy", []answer{refuses, hangs}, "unhealthy: refused"},
		"standby after a restart":  {"unhealthy: refused", []answer{hangs}, "unhealthy: refused"},
		"slow standby":             {"starting", []answer{refusesSlowly}, "starting: refused"},
		"slow primary is replaced": {"healthy", []answer{slow, refusesSlowly}, "unhealthy: refused"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var current atomic.Pointer[answer]
			h := Health{Changed: func(context.Context, overlay.EndpointID) {}}
			h.Probe = func(ctx context.Context, _ datapath.NS, _ overlay.Health, _ netip.AddrPort) error {
				a := current.Load()
				if sleep(ctx, a.after); ctx.Err() != nil {
					return errors.New(health.TimedOut)
				}
				return a.err
			}

			e := Endpoint{ID: "e", Published: c.published}
			checks := []overlay.Health{overlay.Health{Kind: overlay.HealthHTTP}.DefaultHealth()}
			for _, phase := range c.phases {
				current.Store(&phase)
				h.Set(t.Context(), e, checks)
				time.Sleep(14 * time.Second)
			}
			if got, _ := h.Set(t.Context(), e, checks); got != c.want {
				t.Errorf("%s: the health is %q, want %q", name, got, c.want)
			}
		})
	}
}
