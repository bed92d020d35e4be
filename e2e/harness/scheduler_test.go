//go:build linux

package harness

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

func TestPackagesRunLikeOne(t *testing.T) {
	const packages, slots = 6, 3
	const work = 10 * time.Millisecond
	dir := t.TempDir()
	var running, serialDone, idleClusters atomic.Int32

	// Each package has one parallel test, and none ends until all slots are in use.
	full := make(chan struct{})
	markFull := sync.OnceFunc(func() { close(full) })

	var all sync.WaitGroup
	for i := range packages {
		s := newScheduler(dir, slots, func() error { return nil })
		s.idleMeter = func() func() bool { return func() bool { return false } }
		t.Cleanup(func() { s.running.Close(); s.idle.Close() })
		all.Go(func() {
			if err := s.beginSerial(packages); err != nil {
				t.Error(err)
			}
			if n := running.Add(1); n > 1 {
				t.Errorf("a serial test runs beside %d others", n-1)
			}
			time.Sleep(work)
			running.Add(-1)
			serialDone.Add(1)

			test := fmt.Sprint("Test", i)
			if err := s.acquire(test); err != nil {
				t.Error(err)
			}
			defer s.release(test)
			if n := serialDone.Load(); n != packages {
				t.Errorf("a parallel test started after %d of %d serial tests", n, packages)
			}
			if n := running.Add(1); n > slots {
				t.Errorf("%d tests run in %d slots", n, slots)
			} else if n == slots {
				markFull()
			}
			<-full
			time.Sleep(work)
			running.Add(-1)

			if s.mayKeepIdleCluster() {
				idleClusters.Add(1)
			}
		})
	}
	all.Wait()

	if n := idleClusters.Load(); n != 1 {
		t.Errorf("%d packages may keep an idle cluster, want 1", n)
	}
}

func TestSpareSlotsNeedIdleCPUs(t *testing.T) {
	s := newScheduler(t.TempDir(), 3, nil)
	var held []*os.File
	fill := func(isIdle bool, want int) {
		t.Helper()
		for {
			slot, err := s.takeSlot(isIdle)
			if slot == nil {
				if err != nil || len(held) != want {
					t.Fatalf("idle=%v: %d tests run (%v), want %d", isIdle, len(held), err, want)
				}
				return
			}
			t.Cleanup(func() { slot.Close() })
			held = append(held, slot)
		}
	}

	fill(false, 3)
	fill(true, 5)
	for _, want := range []int{4, 3, 3} { // a busy machine returns to the limit
		held[0].Close()
		held = held[1:]
		fill(false, want)
	}
}

func TestNicedProcessesLeaveRoom(t *testing.T) {
	const stat = "cpu  1000 200 4000 50 7 0 3 0 0 0\ncpu0 500 100 2000 25 7 0 3 0 0 0\n"
	if got := parseIdleSeconds(stat); got != 2.5 {
		t.Errorf("got %v idle seconds, want 2.5", got)
	}
}

// A scenario that called t.Parallel itself would run without a slot.
func TestScenariosUseTheScheduler(t *testing.T) {
	files, err := filepath.Glob("../scenarios/*/*_test.go")
	if err != nil || len(files) == 0 {
		t.Fatalf("found %d files of scenarios: %v", len(files), err)
	}
	for _, file := range files {
		src, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if strings.Contains(string(src), ".Parallel()") {
			t.Errorf("%s calls t.Parallel; use harness.Parallel", file)
		}
	}
}
