//go:build !race

package gossip

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// runWithJournal runs a test with two joined nodes, of which the first has a journal.
func runWithJournal(t *testing.T, f func(w *sim, file string)) {
	file := filepath.Join(t.TempDir(), "journal")
	synctest.Test(t, func(t *testing.T) {
		w := newSim(t, 2)
		defer w.stop()
		w.journals = map[int]string{0: file}
		w.startAndJoin()
		w.trust.Leases = map[overlay.NetworkID]map[overlay.NodeID]overlay.Signed{
			blue: {w.all[0]: w.peers[0].lease, w.all[1]: w.peers[1].lease},
		}
		f(w, file)
	})
}

// A restarted node knows what it knew, less what was damaged, although no peer responds.
func TestJournalRestoresRecords(t *testing.T) {
	for name, tc := range map[string]struct {
		damage func([]byte) []byte
		want   int
	}{
		"intact":       {func(b []byte) []byte { return b }, 3},
		"a torn write": {func(b []byte) []byte { return b[:len(b)-10] }, 2},
		"garbage":      {func([]byte) []byte { return []byte("\x00\x00{") }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			runWithJournal(t, func(w *sim, file string) {
				for e := range 3 {
					w.peers[1].attach(e)
				}
				synctest.Wait()
				saved, err := os.ReadFile(file) // before the stop, as after a kill
				w.peers[0].stop()
				w.peers[1].stop()
				if err != nil || os.WriteFile(file, tc.damage(saved), 0o600) != nil {
					w.t.Fatal("failed to replace the journal:", err)
				}

				for range 2 { // the second start reads what the first has rewritten
					p := w.start(0)
					if got, known := len(p.Claims(blue)), p.Knows(blue, w.all[1]); got != tc.want || known != (tc.want > 0) {
						w.t.Errorf("got %d endpoints, known: %v; want %d", got, known, tc.want)
					}
					p.stop()
				}
			})
		})
	}
}

// The journal's size depends on the live records, not on the number of changes.
func TestJournalIsCompacted(t *testing.T) {
	runWithJournal(t, func(w *sim, file string) {
		for range journalSlack / 500 {
			w.peers[1].attach(1)
		}
		w.peers[0].stop()
		if info, err := os.Stat(file); err != nil || info.Size() > journalSlack+1<<16 {
			w.t.Errorf("the journal is missing or too large: %v, %v", info, err)
		}
		if got := w.start(0).Claims(blue); len(got) != 1 || got[0].Record.Number != w.peers[1].lastNumber {
			w.t.Errorf("restored %+v, want the latest record", got)
		}
	})
}

// A Sync that succeeds without a dead node says nothing about that node's endpoints.
func TestOwnerIsUnknownUntilHeardOf(t *testing.T) {
	runJoined(t, 3, func(w *sim) {
		w.peers[2].stop()
		time.Sleep(time.Minute)
		p := w.peers[0]
		if err := p.Sync(context.Background(), blue, p.lease); err != nil {
			w.t.Fatal(err)
		}
		if p = w.restart(0); p.Introduce(context.Background(), w.all[1]) != nil {
			w.t.Fatal("the live peer did not respond")
		}
		if live, dead := p.Knows(blue, w.all[1]), p.Knows(blue, w.all[2]); !live || dead {
			w.t.Errorf("knows the live node: %v, the dead node: %v", live, dead)
		}
	})
}

// Only the first push waits in full for a peer that has stopped.
func TestPublishWaitsOnlyForLivePeers(t *testing.T) {
	runJoined(t, 3, func(w *sim) {
		p := w.peers[0]
		took := func() time.Duration {
			begun := time.Now()
			p.publishRecords(pushTimeout, p.record(1))
			return time.Since(begun)
		}
		if d := took(); d >= downWait {
			w.t.Errorf("a push to prompt peers took %s", d)
		}
		w.peers[2].stop()
		if d := took(); d <= 3*downWait || d > pushTimeout { // a missed ping ends the wait
			w.t.Errorf("the first push without the peer took %s", d)
		}
		if d := took(); d > 3*downWait {
			w.t.Errorf("the second push without the peer took %s", d)
		}
	})
}
