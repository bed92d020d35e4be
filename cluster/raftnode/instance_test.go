package raftnode

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/cluster/state"
)

// The library writes the term whenever it starts. Run must return that write's failure like any
// other, because the daemon restarts the manager only then.
func TestDiskFailureWhileRaftStarts(t *testing.T) {
	for _, c := range []struct {
		name    string
		restart bool // the disk fails before the second instance, not the first
		fault   func(d *memoryDisk, on bool)
		want    string
	}{
		{"full at the start", false, setFull, "no space left on device"},
		{"full at a new timeout", true, setFull, "no space left on device"},
		{"hung at the start", false, setHung, "did not finish within 10s"},
		{"hung at a new timeout", true, setHung, "did not finish within 10s"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newSim(t, 1)
				m := w.managers[0]
				log := m.disk.open()
				n, err := open(Config{Self: m.id, Dir: m.dir, State: machine{state.New(), m}, Timing: DefaultTiming, Log: logger()}, log)
				if err != nil {
					t.Fatal(err)
				}

				ended := make(chan error, 1)
				run := func() { ended <- n.run(t.Context(), w.lan.connect("self")) }
				if c.restart {
					go run()
					synctest.Wait()
					m.disk.set(c.fault, true)
					if err := n.SetElectionTimeout(time.Second, 1); err != nil {
						t.Fatal(err)
					}
				} else {
					m.disk.set(c.fault, true)
					go run()
				}

				select {
				case err := <-ended:
					if err == nil || !strings.Contains(err.Error(), c.want) || !strings.Contains(err.Error(), "it restarts") {
						t.Errorf("Run = %v, want %q and that the manager restarts", err, c.want)
					}
				case <-time.After(2 * DefaultTiming.Write):
					t.Error("Run did not return")
				}

				m.disk.set(c.fault, false)
				if time.Sleep(time.Second); !log.closed.Load() {
					t.Error("the log is still open, so the next manager cannot open it")
				}
			})
		})
	}
}
