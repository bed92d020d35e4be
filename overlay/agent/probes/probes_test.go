package probes

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

var tcp = overlay.Health{Kind: overlay.HealthTCP, Port: 80}.DefaultHealth()

// Set runs exactly the given checks. Until the first result, a new endpoint's health is unknown
// and a published health is kept.
func TestHealthSet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var probed, changed atomic.Int32
		var failing atomic.Bool
		p := Health{
			Probe: func(context.Context, datapath.NS, overlay.Health, netip.AddrPort) error {
				if probed.Add(1); failing.Load() {
					return errors.New("refused")
				}
				return nil
			},
			Changed: func(context.Context, overlay.EndpointID) { changed.Add(1) },
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer p.Wait()
		defer cancel()
		check := func(when, published string, checks []overlay.Health, want string, wantKnown bool) {
			t.Helper()
			synctest.Wait()
			got, known := p.Set(ctx, Endpoint{ID: "e1", Published: published}, checks)
			if got != want || known != wantKnown {
				t.Errorf("%s: got %q, known %v; want %q, %v", when, got, known, want, wantKnown)
			}
		}
		check("new endpoint", "", []overlay.Health{tcp}, "healthy", false)
		check("after the first probe", "", []overlay.Health{tcp}, "healthy", true)
		check("a second check", "healthy", []overlay.Health{
			tcp,
			{Kind: overlay.HealthTCP, Port: 81, Interval: time.Hour},
		}, "healthy", true)
		failing.Store(true)
		time.Sleep(time.Minute)
		check("after the probe fails", "healthy", []overlay.Health{tcp}, "unhealthy: refused", true)
		if n := changed.Load(); n < 2 || n > 3 {
			t.Errorf("Changed was called %d times, want 2 or 3", n)
		}
		check("without checks", "unhealthy", nil, "", true)
		before := probed.Load()
		time.Sleep(time.Minute)
		if n := probed.Load(); n != before {
			t.Errorf("%d probes ran after all checks were removed", n-before)
		}
	})
}

// A process's exit is reported once, even if it is watched repeatedly and the first attempt fails.
func TestWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls, gone atomic.Int32
		w := Processes{
			Ended: func(context.Context, int, uint64) error {
				if calls.Add(1) == 1 {
					return errors.New("too many open files")
				}
				return nil
			},
			OnExit: func(context.Context, Process) { gone.Add(1) },
			Log:    slog.New(slog.NewTextHandler(io.Discard, nil)),
		}
		for range 3 {
			w.Watch(t.Context(), Process{PID: 7})
		}
		w.Wait()
		if calls.Load() != 2 || gone.Load() != 1 {
			t.Errorf("Ended was called %d times and Gone %d times, want 2 and 1", calls.Load(), gone.Load())
		}
	})
}

func TestMissing(t *testing.T) {
	inode := func(path string) (uint64, error) {
		switch path {
		case "/gone":
			return 0, overlay.Errorf(overlay.NotFound, "no namespace")
		case "/unreadable":
			return 0, errors.New("too many open files")
		}
		return 7, nil
	}
	for ns, want := range map[datapath.NS]bool{
		{Path: "/there", Inode: 7}: false,
		{Path: "/other", Inode: 6}: true, {Path: "/gone"}: true, {Path: "/unreadable"}: false,
	} {
		if got := Missing(map[overlay.EndpointID]datapath.NS{"e1": ns},
			inode); len(got) == 1 != want {
			t.Errorf("%+v: Missing returned %v", ns, got)
		}
	}
}

func TestGrace(t *testing.T) {
	for name, tt := range map[string]struct {
		busy time.Duration // how long a connection stays open
		err  error
		cut  time.Duration // when the grace period is cut short
		want time.Duration
	}{
		"no connection":         {want: minConnPoll},
		"connection closes":     {busy: time.Second, want: time.Second + maxConnPoll + minConnPoll},
		"connection stays open": {busy: time.Hour, want: 10 * time.Second},
		"shortened":             {busy: time.Hour, cut: 2 * time.Second, want: 2 * time.Second},
		"listing fails":         {err: errors.New("no sock_diag"), want: 10 * time.Second},
		"its namespace is gone": {err: overlay.Errorf(overlay.NotFound, "no namespace")},
	} {
		synctest.Test(t, func(t *testing.T) {
			begin, shortened := time.Now(), make(chan time.Time, 1)
			if tt.cut > 0 {
				time.AfterFunc(tt.cut, func() { shortened <- time.Now() })
			}
			Grace{begin.Add(10 * time.Second), shortened}.Await(t.Context(), func() (bool, error) {
				return time.Since(begin) < tt.busy, tt.err
			}, func(error) {})
			if took := time.Since(begin); took > tt.want || took < tt.want-maxConnPoll {
				t.Errorf("%s: it took %s, want %s", name, took, tt.want)
			}
		})
	}
}
