package agent

import (
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

func (l *lifecycleTest) leaseDrain() {
	if err := l.a.LeaseDrain(l.t.Context(), strings.Repeat("a", 64), []overlay.EndpointID{l.id}); err != nil {
		l.t.Fatal(err)
	}
}

func TestLeasedDrainEndsWithoutRenewals(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		testLifecycle(t, tcp, func(l *lifecycleTest) {
			l.report(overlay.HealthHealthy)
			l.expect(time.Minute, overlay.HealthHealthy)
			for range 5 {
				l.leaseDrain()
				l.expect(drainLeaseTime-time.Second, overlay.HealthOutOfService)
			}
			if restarts {
				l.restart()
			}
			l.expect(2*drainLeaseTime, overlay.HealthHealthy)
		})
	}
}

func TestOperatorsDrainOutlastsLease(t *testing.T) {
	testLifecycle(t, tcp, func(l *lifecycleTest) {
		l.report(overlay.HealthHealthy)
		l.leaseDrain()
		l.setDrained(true)
		l.leaseDrain()
		l.expect(time.Minute, overlay.HealthOutOfService)
	})
}

func TestLeasedDrainLastsWhileReplicaServes(t *testing.T) {
	testLifecycle(t, tcp, func(l *lifecycleTest) {
		labels := map[string]string{"com.docker.compose.service": "web"}
		old, err := l.a.Attach(l.t.Context(), overlay.AttachRequest{Name: "old", Network: "blue", Netns: "/w2", Labels: labels})
		if err != nil {
			l.t.Fatal(err)
		}
		_ = l.a.do(l.t.Context(), func(st *state) { st.endpoints[l.id].Labels = labels })
		l.report(overlay.HealthHealthy)
		l.leaseDrain()
		l.expect(time.Minute, overlay.HealthOutOfService)

		if err := l.a.SetDrained(l.t.Context(), []overlay.EndpointID{old.Endpoint.ID}, true); err != nil {
			l.t.Fatal(err)
		}
		l.expect(2*drainLeaseInterval, overlay.HealthHealthy)
	})
}
