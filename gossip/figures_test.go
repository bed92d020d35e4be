//go:build !race

package gossip

import (
	"bytes"
	"flag"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"text/tabwriter"
	"time"
)

var (
	participants = flag.Int("participants", 100, "number of nodes in the network in TestFigures")
	endpoints    = flag.Int("endpoints", 100, "number of endpoints created on one node in TestFigures")
)

// TestFigures simulates the benchmarks that need more nodes than one machine can run. It uses
// heddle's real gossip code, including all verification. Membership is static: memberlist only
// sends packets, since running a thousand instances of its failure detector would say little about
// heddle. Each node has one core, which is charged the costs measured on this machine.
//
// The default size is small. `make sim` uses 1,000 nodes.
func TestFigures(t *testing.T) {
	cost, record := measure(t)
	var table bytes.Buffer
	out := tabwriter.NewWriter(&table, 0, 0, 2, ' ', 0)
	fmt.Fprintln(out, "what\tp50\tp99\tlast\ttarget p99\t\tpackets\tdropped\tstreams")
	simulate := func(what string, n int, loss float64, target time.Duration, run func(w *sim) []time.Duration) {
		synctest.Test(t, func(t *testing.T) {
			w := newSim(t, n)
			defer w.stop()
			w.startStatic()
			w.lan.delay, w.lan.jitter, w.lan.loss, w.lan.cost = 500*time.Microsecond, time.Millisecond, loss, cost
			took := run(w)
			slices.Sort(took)
			p99, verdict := took[len(took)*99/100], "met"
			if p99 > target {
				verdict = "MISSED"
				t.Errorf("%s: p99 is %s, want at most %s", what, p99, target)
			}
			fmt.Fprintf(out, "%s\t%.1f ms\t%.1f ms\t%.1f ms\t≤ %s\t%s\t%d\t%d\t%d\n",
				what, ms(took[len(took)/2]), ms(p99), ms(took[len(took)-1]), target, verdict, w.lan.sent, w.lan.overflows, w.lan.dials.Load())
		})
	}
	change := func(w *sim) (all []time.Duration) {
		for i := range 5 {
			all = append(all, w.propagationTimes(w.peers[i], func() { w.peers[i].attach(0) })...)
			time.Sleep(time.Second)
		}
		return all
	}
	one := fmt.Sprintf("one change on one node → at %d others", *participants-1)
	many := fmt.Sprintf("%d endpoints on one node → at 100 others", *endpoints)
	simulate(one+", no loss", *participants, 0, 250*time.Millisecond, change)
	simulate(one+", 30 % loss", *participants, 0.3, 2*time.Second, change)
	simulate(many+", in one push", 101, 0, time.Second, func(w *sim) []time.Duration {
		return w.propagationTimes(w.peers[0], func() { w.peers[0].attach(upTo(*endpoints)...) })
	})
	simulate(many+", attached at the same time", 101, 0, time.Second, func(w *sim) []time.Duration {
		return w.propagationTimes(w.peers[0], func() {
			var g sync.WaitGroup
			for e := range *endpoints {
				r := w.peers[0].record(e)
				g.Go(func() { w.peers[0].publishRecords(100*time.Millisecond, r) })
			}
			g.Wait()
		})
	})
	out.Flush()
	t.Logf("CPU cost per packet %s, per record %s, per stream %s and %.2f ns per byte; one-way latency 0.5 to 1.5 ms\n%s",
		cost.packet, record, cost.handshake, cost.streamByte, &table)
}

func ms(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

// propagationTimes returns, for each other node, the time from the start of publish until it has
// all the records.
func (w *sim) propagationTimes(owner *peer, publish func()) (took []time.Duration) {
	var mu sync.Mutex
	at := map[*peer]time.Time{}
	begin := time.Now()
	for _, p := range w.peers {
		if p != owner {
			p.mu.Lock()
			p.watch[owner.Self] = func() {
				mu.Lock()
				defer mu.Unlock()
				at[p] = time.Now()
			}
			p.mu.Unlock()
		}
	}
	publish()
	w.waitFor(time.Minute, "all nodes converge", func() bool { return w.converged(owner) })
	synctest.Wait()
	for _, t := range at {
		took = append(took, t.Sub(begin))
	}
	return took
}
