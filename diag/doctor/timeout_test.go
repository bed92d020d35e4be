//go:build linux

package doctor

import (
	"context"
	"errors"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
)

// A fakeCPU blocks until the process may run.
type fakeCPU func()

func idleCPU() fakeCPU { return func() {} }

// stalledCPU is unavailable for d from now.
func stalledCPU(d time.Duration) fakeCPU {
	end := time.Now().Add(d)
	return func() { time.Sleep(time.Until(end)) }
}

// sharedCPU is available once in each period.
func sharedCPU(period time.Duration) fakeCPU {
	return func() { time.Sleep(time.Until(time.Now().Truncate(period).Add(period))) }
}

// answeredProbe gets its reply after it has been scheduled a number of times.
func answeredProbe(ctx context.Context, cpu fakeCPU) error {
	for range 30 {
		cpu()
		if ctx.Err() != nil {
			break
		}
	}
	return ctx.Err()
}

// droppedProbe gets no reply. Like a dialer, it waits on a derived context.
func droppedProbe(ctx context.Context, _ fakeCPU) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	<-ctx.Done()
	return ctx.Err()
}

// droppedRequest is like droppedProbe, but net/http returns the context's cause.
func droppedRequest(ctx context.Context, _ fakeCPU) error {
	transport := http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return nil, droppedProbe(ctx, nil)
	}}
	defer transport.CloseIdleConnections()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://peer.invalid", nil)
	if err != nil {
		return err
	}
	resp, err := transport.RoundTrip(req)
	if err == nil {
		resp.Body.Close()
	}
	return err
}

func TestProbeTimeoutSkipsStalls(t *testing.T) {
	const s, olderManager = time.Second, 4 * time.Second
	type probe func(context.Context, fakeCPU) error
	stalled := func() fakeCPU { return stalledCPU(3 * s) }
	starved := func() fakeCPU { return sharedCPU(s / 10) }

	// The probes of a peer share one timeout.
	type peer struct {
		control, udp probe
		want         [2]string
	}
	healthy := peer{answeredProbe, answeredProbe, [2]string{}}
	blocked := peer{answeredProbe, droppedProbe, [2]string{"", "no answer"}}
	dead := peer{droppedRequest, droppedProbe, [2]string{"no answer", "no answer"}}

	for name, c := range map[string]struct {
		peer
		cpu          func() fakeCPU
		budget, took time.Duration
	}{
		"a healthy peer":                  {healthy, idleCPU, rpc.ExamineTimeout, 0},
		"a healthy peer, one long stall":  {healthy, stalled, rpc.ExamineTimeout, 3 * s},
		"a healthy peer, starved":         {healthy, starved, rpc.ExamineTimeout, 3 * s},
		"a blocked port":                  {blocked, idleCPU, rpc.ExamineTimeout, peerTimeout},
		"a blocked port, one long stall":  {blocked, stalled, rpc.ExamineTimeout, 3*s + peerTimeout},
		"a blocked port, starved":         {blocked, starved, rpc.ExamineTimeout, 6 * s},
		"a dead peer":                     {dead, idleCPU, rpc.ExamineTimeout, peerTimeout},
		"a dead peer, starved":            {dead, starved, rpc.ExamineTimeout, 6 * s},
		"a dead peer, an older manager":   {dead, starved, olderManager, 3 * s},
		"a dead peer, little time to run": {dead, starved, s, s},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				examine, cancel := context.WithTimeout(t.Context(), c.budget)
				defer cancel()
				begun, cpu := time.Now(), c.cpu()
				ctx, cancel := withRunningTimeout(examine, peerTimeout, cpu)
				defer cancel()

				udp := make(chan error)
				go func() { udp <- c.udp(ctx, cpu) }()
				got := [2]string{causeOf(c.control(ctx, cpu)), causeOf(<-udp)}
				if took := time.Since(begun); got != c.want || (took-c.took).Abs() > 2*timeoutTick {
					t.Errorf("got %q after %v, want %q after %v", got, took, c.want, c.took)
				}
				cancel()
				time.Sleep(time.Minute) // virtual time stops when the test returns, and a goroutine may still wait for the CPU
			})
		})
	}
}

// The probe of a workload has a timeout within that of all workloads, which must not end first.
func TestNestedProbeTimeoutsSkipStalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		examine, cancel := context.WithTimeout(t.Context(), rpc.ExamineTimeout)
		defer cancel()
		cpu := stalledCPU(workloadsTimeout + time.Second/2)
		all, cancel := withRunningTimeout(examine, workloadsTimeout, cpu)
		defer cancel()
		one, cancel := withRunningTimeout(all, probeTimeout, cpu)
		defer cancel()

		if err := answeredProbe(one, cpu); err != nil {
			t.Errorf("a responsive workload: %v", err)
		}
		if err := droppedProbe(one, cpu); causeOf(err) != "no answer" || all.Err() != nil {
			t.Errorf("an unresponsive workload: %v; all workloads: %v", err, all.Err())
		}
	})
}

func TestCanceledProbeIsNoTimeout(t *testing.T) {
	parent, interrupt := context.WithCancel(t.Context())
	ctx, cancel := withProbeTimeout(parent, time.Hour)
	defer cancel()
	interrupt()
	if err := droppedProbe(ctx, nil); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want %v", err, context.Canceled)
	}
}
