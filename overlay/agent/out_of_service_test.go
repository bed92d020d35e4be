package agent

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// Listeners reports a server on port 8080, which is bound to the loopback address while probes fail.
func (env *fakeEnv) Listeners(ns datapath.NS, _ string) ([]datapath.Listener, error) {
	at := "0.0.0.0:8080"
	env.set(func() {
		if env.probeErrs[ns.Path] != "" {
			at = "127.0.0.1:8080"
		}
	})
	return []datapath.Listener{{AddrPort: netip.MustParseAddrPort(at)}}, nil
}

func (l *lifecycleTest) setDrained(drained bool) {
	if err := l.a.SetDrained(l.t.Context(), []overlay.EndpointID{l.id}, drained); err != nil {
		l.t.Fatal(err)
	}
}

func (l *lifecycleTest) progress() overlay.WorkloadProgress {
	progress, err := l.a.Progress(l.t.Context(), []overlay.EndpointID{l.id})
	if err != nil {
		l.t.Fatal(err)
	}
	return progress
}

func TestDrainOutlastsReportsAndRestarts(t *testing.T) {
	testLifecycle(t, tcp, func(l *lifecycleTest) {
		l.setDrained(true)
		l.report(overlay.HealthHealthy)
		l.signal(time.Second)
		l.expect(time.Minute, overlay.HealthOutOfService)
		l.restart()
		l.expect(time.Minute, overlay.HealthOutOfService)

		if got := backendStates(l.t, l.a); got != "w1 drained" {
			l.t.Errorf("the backends are %s", got)
		}
		if p := l.progress(); p.Readiness != overlay.ReadinessReady || !strings.Contains(strings.Join(p.Warnings, ""), "last backend") {
			l.t.Errorf("the progress is %+v", p)
		}
		l.setDrained(false)
		l.expect(0, overlay.HealthHealthy)
	})
}

func TestDrainSettlesAfterTheLastAcknowledgment(t *testing.T) {
	testLifecycle(t, overlay.Health{}, func(l *lifecycleTest) {
		l.report("")
		l.progress()
		l.set(func() { l.unacked = []overlay.NodeID{other} })
		l.setDrained(true)
		time.Sleep(time.Minute)
		if p := l.progress(); p.Applied || p.Settled || len(p.Silent) != 1 {
			l.t.Errorf("with a silent node: %+v", p)
		}

		l.set(func() { l.unacked = nil })
		if p := l.progress(); !p.Applied || p.Settled {
			l.t.Errorf("at its acknowledgment: %+v", p)
		}
		time.Sleep(proxyRefreshTime)
		if p := l.progress(); !p.Settled {
			l.t.Errorf("after the TTL: %+v", p)
		}
	})
}

func TestNewVersionIsReadyOnceItListens(t *testing.T) {
	for _, service := range []string{"web", ""} {
		testLifecycle(t, overlay.Health{}, func(l *lifecycleTest) {
			version := func(hash string) map[string]string {
				return map[string]string{"com.docker.compose.service": "web", "com.docker.compose.config-hash": hash}
			}
			_, err := l.a.Attach(l.t.Context(), overlay.AttachRequest{
				Name: "old", Network: "blue", Netns: "/w2", Service: service, Labels: version("1"),
			})
			described := map[overlay.EndpointID]overlay.Described{l.id: {Service: service, Labels: version("2")}}
			_ = l.a.do(l.t.Context(), func(st *state) { st.endpoints[l.id].Given = nil })
			if err := firstError(err, l.a.Describe(l.t.Context(), overlay.Description{Name: "w1", Endpoints: described})); err != nil {
				l.t.Fatal(err)
			}

			l.set(func() { l.probeErrs["/w1"] = "refused" })
			l.report("")
			if p := l.progress(); p.Readiness != overlay.ReadinessWaiting || !strings.Contains(p.Reason, "8080/tcp") {
				l.t.Errorf("before it listens: %+v", p)
			}

			l.set(func() { clear(l.probeErrs) })
			if p := l.progress(); p.Readiness != overlay.ReadinessReady {
				l.t.Errorf("once it listens: %+v", p)
			}
		})
	}
}
