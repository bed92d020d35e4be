package gctarget

import (
	"context"
	"runtime"
	"runtime/metrics"
	"sync"
	"testing"
	"time"
)

func TestPercentFor(t *testing.T) {
	for liveMiB, want := range map[uint64]int{0: 100, 8: 100, 32: 100, 40: 80, 60: 50, 80: 40, 4096: 40} {
		if got := percentFor(liveMiB << 20); got != want {
			t.Errorf("%d MiB: got %d, want %d", liveMiB, got, want)
		}
	}
}

func TestRunFollowsTheHeap(t *testing.T) {
	t.Setenv("GOGC", "")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	var running sync.WaitGroup
	running.Go(func() { _ = Run(ctx) })
	defer running.Wait()
	defer cancel()

	collectUntil := func(want uint64) {
		t.Helper()
		percent := []metrics.Sample{{Name: "/gc/gogc:percent"}}
		for metrics.Read(percent); percent[0].Value.Uint64() != want; metrics.Read(percent) {
			if ctx.Err() != nil {
				t.Fatalf("GOGC is %d, want %d", percent[0].Value.Uint64(), want)
			}
			runtime.GC()
		}
	}

	large := make([]byte, 4*headroom)
	collectUntil(minPercent)
	runtime.KeepAlive(large)
	collectUntil(defaultPercent)
}

func TestRunRespectsGOGC(t *testing.T) {
	t.Setenv("GOGC", "200")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := Run(ctx); err != nil || ctx.Err() != nil {
		t.Errorf("Run returned %v, and only after %v", err, ctx.Err())
	}
}
