//go:build !race

package gossip

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/gossip/table"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
)

// resumeSim is a static cluster whose first node has a journal. Every node has replaced its first
// record, so the numbers that the others hold have a gap.
type resumeSim struct {
	*sim
	journal string
	own     []overlay.Signed // the first node's
}

func runResumable(t *testing.T, n int, f func(w *resumeSim)) {
	file := filepath.Join(t.TempDir(), "journal")
	synctest.Test(t, func(t *testing.T) {
		w := &resumeSim{sim: newSim(t, n), journal: file}
		defer w.stop()
		w.journals = map[int]string{0: file}
		w.startStatic()

		leases := map[overlay.NodeID]overlay.Signed{}
		for _, p := range w.peers {
			leases[p.Self] = p.lease
		}
		w.trust.Leases = map[overlay.NetworkID]map[overlay.NodeID]overlay.Signed{blue: leases}
		for i, p := range w.peers {
			p.attach(0)
			records := []overlay.Signed{p.record(0), p.labelled(1, 2<<10)}
			p.publishRecords(time.Second, records...)
			if i == 0 {
				w.own = records
			}
		}
		f(w)
	})
}

// resume starts the stopped first node as the daemon does, without running it.
func (w *resumeSim) resume() *peer {
	old := w.peers[0]
	p := w.make(0)
	c := p.memberlistConfig()
	c.ProbeInterval, c.GossipInterval, c.PushPullInterval = 0, 0, 0
	if err := p.start(c); err != nil {
		w.t.Fatal(err)
	}

	for id, signed := range old.SignedNodes() {
		if err := p.directory.merge(signed, id == p.Self); err != nil {
			w.t.Fatal(err)
		}
	}
	p.Paths.Restore(old.Paths.Saved())
	if err := p.Resume(blue, w.own, p.lease); err != nil {
		w.t.Fatal(err)
	}
	p.Skip(blue, overlay.Version{Incarnation: 1, Number: 1}, overlay.Version{Incarnation: 1, Number: p.lastNumber})
	return p
}

// restartCost resumes the first node, and returns the streams and fetched records of the next minutes.
func (w *resumeSim) restartCost() (streams int64, fetched uint64) {
	before := w.lan.dials.Load()
	p := w.resume()
	w.run(p)
	if err := p.Sync(w.t.Context(), blue, p.lease); err != nil {
		w.t.Fatal(err)
	}

	time.Sleep(3 * time.Minute)
	if !w.converged(w.peers...) {
		w.t.Error("the nodes did not converge")
	}
	return w.lan.dials.Load() - before, p.Counters()["records accepted"]
}

// A restart opens streams only for what was missed, also in the anti-entropy that follows it.
func TestRestartCostsWhatWasMissed(t *testing.T) {
	runResumable(t, 20, func(w *resumeSim) {
		for round := range 2 { // the second start reads what the first has rewritten
			w.peers[0].stop()
			if streams, fetched := w.restartCost(); streams != 0 || fetched != 0 {
				w.t.Errorf("restart %d with nothing missed: %d streams, %d records", round, streams, fetched)
			}
		}

		w.peers[0].stop()
		w.peers[5].store(2)
		for _, p := range w.peers[1:] {
			if err := p.exchange(w.t.Context(), w.all[5], exchangeTimeout); p != w.peers[5] && err != nil {
				w.t.Fatal(err)
			}
		}
		if streams, fetched := w.restartCost(); streams != 1 || fetched != 1 {
			w.t.Errorf("restart with one record missed: %d streams, %d records", streams, fetched)
		}
	})
}

// A record that was saved but never pushed does not cost an exchange with every peer.
func TestUnsentRecordIsPushedAfterRestart(t *testing.T) {
	runResumable(t, 20, func(w *resumeSim) {
		w.peers[0].stop()
		w.own = append(w.own, w.peers[0].record(2))
		if streams, _ := w.restartCost(); streams > 2*maxRepairs {
			w.t.Errorf("%d streams", streams)
		}
	})
}

// A saved route is not proven again while it works.
func TestRestartKeepsProvenRoutes(t *testing.T) {
	runResumable(t, 20, func(w *resumeSim) {
		old, spare := w.peers[0], netip.MustParseAddr("172.16.0.1")
		old.Paths.Restore(pair.Saved{Routes: map[overlay.NodeID]pair.Route{w.all[1]: {Spare: spare}}})
		old.stop()
		if streams, _ := w.restartCost(); streams != 0 || w.peers[0].Paths.Pair(w.all[1]).Spare != spare {
			w.t.Errorf("%d streams; the route is %+v", streams, w.peers[0].Paths.Pair(w.all[1]).Route)
		}
	})
}

// The kernel's entries are derived from a node record at once, so a daemon that is killed must find it again.
func TestJournalHasLatestNodeRecords(t *testing.T) {
	runResumable(t, 3, func(w *resumeSim) {
		p := w.peers[0]
		next := w.nodeRecordWithNumber(1, p.Nodes()[w.all[1]].Number+1)
		if err := w.peers[1].SetSelf(next); err != nil {
			w.t.Fatal(err)
		}
		w.waitFor(time.Second, "the record arrives", func() bool {
			return sameStatement(p.SignedNodes()[w.all[1]].Record, next.Record)
		})
		synctest.Wait()

		got := p.journal.read(func(overlay.NetworkID, batch, table.Confirmation) {})
		for id, want := range p.SignedNodes() {
			if !sameStatement(got[id].Record, want.Record) {
				w.t.Errorf("the journal has %s, want %s", got[id].Record.Body, want.Record.Body)
			}
		}
	})
}

// Whatever a journal lacks, the records in it are authentic and the missing ones are fetched again.
func TestDamagedJournalHidesNothing(t *testing.T) {
	for name, damage := range map[string]func(*journalLine){
		"written by an earlier version": func(l *journalLine) { *l = journalLine{part: l.part} },
		"a record is lost":              func(l *journalLine) { l.Batches[0].Records = l.Batches[0].Records[1:] },
		"a mark is too high":            func(l *journalLine) { l.Confirmed.Mark.Number += 5 },
		"a record is altered": func(l *journalLine) {
			r := &l.Batches[0].Records[0]
			r.Body = bytes.Replace(r.Body, []byte("web-0"), []byte("wrong"), 1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runResumable(t, 2, func(w *resumeSim) {
				w.peers[0].stop()
				w.restartCost() // leaves one line with endpoint records, which is the first
				w.peers[0].stop()

				var line journalLine
				saved, err := os.ReadFile(w.journal)
				if err != nil || json.NewDecoder(bytes.NewReader(saved)).Decode(&line) != nil {
					w.t.Fatalf("failed to read the journal: %v: %s", err, saved)
				}
				damage(&line)
				saved, _ = json.Marshal(line)
				if err := os.WriteFile(w.journal, saved, 0o600); err != nil {
					w.t.Fatal(err)
				}

				w.peers[1].store(2)
				w.restartCost()
				got, want := w.peers[0].Claims(blue), w.peers[1].Claims(blue)
				if len(got) != len(want) {
					w.t.Fatalf("%d endpoints, want %d", len(got), len(want))
				}
				for i := range got {
					if !sameStatement(got[i].Signed, want[i].Signed) {
						w.t.Errorf("got %s, want %s", got[i].Signed.Body, want[i].Signed.Body)
					}
				}
			})
		})
	}
}

// A watermark is appended like any other change, and what it has deleted stays deleted.
func TestWatermarkSurvivesRestart(t *testing.T) {
	runResumable(t, 2, func(w *resumeSim) {
		p, owner := w.peers[0], w.peers[1]
		synctest.Wait()
		before, _ := os.ReadFile(w.journal)

		floor := owner.lastNumber
		owner.lastNumber += 2 // a gap that only the owner's statement closes
		watermark := mustSign(w.t, overlay.DomainRecord, keyFor(string(owner.Self)), overlay.Record{
			V: 1, Place: testPlace, Network: blue, Owner: owner.Self, Endpoint: overlay.EndpointID(nodeID(99)),
			Incarnation: 1, Number: owner.lastNumber, Deleted: true, Floor: floor,
		})
		owner.publishRecords(time.Second, watermark)
		owner.Skip(blue, overlay.Version{Incarnation: 1, Number: floor + 1}, overlay.Version{Incarnation: 1, Number: floor + 1})
		if err := p.exchange(w.t.Context(), owner.Self, exchangeTimeout); err != nil {
			w.t.Fatal(err)
		}
		p.stop()

		after, _ := os.ReadFile(w.journal)
		appended, ok := bytes.CutPrefix(after, before)
		if !ok || !bytes.Contains(appended, base64.StdEncoding.AppendEncode(nil, watermark.Sig)) {
			w.t.Error("the watermark was not appended")
		}
		p = w.resume()
		if got := len(p.Claims(blue)); got != len(w.own) {
			w.t.Errorf("%d endpoints after the restart, want only the node's own", got)
		}
		w.run(p)
	})
}
