package hookrunner

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/hook"
)

// manager is a Runner with a fake cluster and the fake hook dns. It must be used in a synctest bubble.
type manager struct {
	*Runner
	stop func()

	mu         sync.Mutex
	leadership hook.Leadership
	changed    chan struct{}
	labels     map[string]string
	verifyErr  error
	hangs      bool
	observed   int
	events     []string
}

func start(t *testing.T, change func(*manager)) *manager {
	m := &manager{
		leadership: hook.Leadership{Term: 1, HasLeader: true, IsLeader: true},
		changed:    make(chan struct{}), labels: map[string]string{"heddle.hook.dns": "own"},
	}
	m.Runner = &Runner{Cluster: m, Files: fakeFiles{m}, FilesChanged: func() {}, Log: slog.New(slog.DiscardHandler)}
	change(m)

	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = m.Run(ctx) })
	m.stop = func() { cancel(); running.Wait() }
	t.Cleanup(m.stop)
	return m
}

func (m *manager) locked(f func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f()
}

func (m *manager) Observe() (o hook.Observation, _ <-chan struct{}) {
	m.locked(func() {
		m.observed++
		o = hook.Observation{
			At: time.Now(), Self: "a", Leadership: m.leadership, Nodes: map[overlay.NodeID]overlay.Node{"a": {ID: "a", Labels: m.labels}},
			Ready: map[overlay.NodeID]bool{"a": true}, Installed: map[overlay.NodeID][]string{},
		}
	})
	return o, nil
}

func (m *manager) LeaderChanged() (changed <-chan struct{}) {
	m.locked(func() { changed = m.changed })
	return changed
}

func (m *manager) elect(l hook.Leadership) {
	m.locked(func() {
		close(m.changed)
		m.leadership, m.changed = l, make(chan struct{})
	})
}

func (m *manager) Verify(context.Context) error { return m.verifyErr }

func (m *manager) Nodes(context.Context) ([]overlay.NodeRow, error) {
	if o, _ := m.Observe(); o.IsLeader {
		return []overlay.NodeRow{{Labels: m.labels, Hooks: m.Of(o.Nodes["a"])}}, nil
	}
	return []overlay.NodeRow{{
		Labels: map[string]string{"heddle.hook.dns": "leaders"}, Hooks: map[string]overlay.NodeHook{"dns": {Serves: true}},
	}}, nil
}

// after lets time pass, and checks what the hook has done so far.
func (m *manager) after(t *testing.T, d time.Duration, want ...string) {
	t.Helper()
	time.Sleep(d)
	synctest.Wait()
	m.locked(func() {
		if !slices.Equal(m.events, want) {
			t.Errorf("got %q, want %q", m.events, want)
		}
	})
}

type fakeFiles struct{ *manager }

func (fakeFiles) Names() []string    { return []string{"dns"} }
func (fakeFiles) Check(string) error { return nil }

func (f fakeFiles) Run(ctx context.Context, _ string, values []string) (run overlay.HookRun) {
	f.locked(func() { f.events = append(f.events, strings.Join(values, " ")) })
	if f.hangs {
		<-ctx.Done()
		run.Error = context.Cause(ctx).Error()
		f.locked(func() { f.events = append(f.events, run.Error) })
	}
	return run
}

func hangs(m *manager) { m.hangs = true }

func TestRunsAreKilled(t *testing.T) {
	for name, tc := range map[string]struct {
		event func(*manager)
		after time.Duration
		want  []string
	}{
		"deposed":    {func(m *manager) { m.elect(hook.Leadership{Term: 1}) }, 0, []string{"own", errDeposed.Error()}},
		"re-elected": {func(m *manager) { m.elect(hook.Leadership{Term: 3, HasLeader: true, IsLeader: true}) }, tick, []string{"own", errDeposed.Error(), "own"}},
		"same term":  {func(m *manager) { m.elect(m.leadership) }, time.Minute, []string{"own"}},
		"stopped":    {func(m *manager) { m.stop() }, 0, []string{"own", context.Canceled.Error()}},
		"hanging":    {func(*manager) {}, hook.Timeout + 5*time.Second, []string{"own", errTimedOut.Error(), "own"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := start(t, hangs)
				m.after(t, 20*time.Second, "own")
				tc.event(m)
				m.after(t, tc.after, tc.want...)
			})
		})
	}
}

func TestUnconfirmedLeaderRunsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := start(t, func(m *manager) { m.verifyErr = errors.New("no quorum") })
		m.after(t, time.Minute)
		if got := m.Problems(); len(got) != 1 || !strings.Contains(got[0].Text, "no quorum") {
			t.Errorf("got the problems %v, want the failure", got)
		}
	})
}

func TestNoTimerRunsWithoutLabels(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := start(t, func(m *manager) { m.labels = nil })
		m.after(t, time.Hour)
		if m.observed != 1 {
			t.Errorf("the cluster was read %d times, want once", m.observed)
		}
		if _, err := m.Try(t.Context(), "dns"); err == nil || !strings.Contains(err.Error(), "--label-add heddle.hook.dns=") {
			t.Errorf("Try: got %v, want advice to add the label", err)
		}
		m.after(t, 0)
	})
}

func TestTryWaitsForTheWarmUpAndOtherRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := start(t, hangs)
		time.Sleep(tick / 8) // so that the schedule is first
		ctx, interrupt := context.WithCancel(t.Context())
		go func() { _, _ = m.Try(ctx, "dns") }()
		m.after(t, 19*time.Second)
		m.after(t, time.Minute, "own")
		m.after(t, 2*time.Minute+2*tick, "own", errTimedOut.Error(), "own")
		interrupt()
		m.after(t, 0, "own", errTimedOut.Error(), "own", context.Canceled.Error())
	})
}

func TestFollowerTriesWithTheLeadersValues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := start(t, func(m *manager) { m.leadership.IsLeader, m.hangs = false, true })
		time.AfterFunc(time.Minute, func() { m.elect(hook.Leadership{Term: 2}) })
		if run, err := m.Try(t.Context(), "dns"); err != nil || run.Error != errDeposed.Error() {
			t.Errorf("got %v, %v, want a run that the election ends", run, err)
		}
		m.after(t, time.Hour, "leaders", errDeposed.Error())
	})
}
