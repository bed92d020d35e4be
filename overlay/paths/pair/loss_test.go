package pair

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// lossWorld probes paths that are all in use, each with its own loss, in virtual time.
type lossWorld struct {
	now    time.Time
	random *rand.Rand
	paths  []*Evidence
	budget EchoBudget
}

func newLossWorld(seed, paths int) *lossWorld {
	w := &lossWorld{now: time.Unix(1e9, 0), random: rand.New(rand.NewPCG(uint64(seed), 1))}
	for range paths {
		w.paths = append(w.paths, NewEvidence(0))
	}
	w.run(10*time.Second, make([]float64, paths))
	return w
}

// run returns for how long each number of paths was impaired.
func (w *lossWorld) run(d time.Duration, loss []float64) []time.Duration {
	spent := make([]time.Duration, len(w.paths)+1)
	for range d / EchoTick {
		for _, i := range w.budget.Spend(w.now, w.paths) {
			e := w.paths[i]
			seq := e.NextSeq()
			e.Use(w.now)
			e.Sent(w.now)
			if w.random.Float64() >= loss[i] {
				e.Replied(w.now, seq)
			}
		}
		CompareLoss(w.now, w.paths)
		spent[len(w.impaired())] += EchoTick
		w.now = w.now.Add(EchoTick)
	}
	return spent
}

func (w *lossWorld) impaired() (indexes []int) {
	for i, e := range w.paths {
		if state, _ := e.Verdict(); (overlay.DataPath{State: state}).Impaired() {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

func TestSharedLossImpairsNoPath(t *testing.T) {
	const length = 40 * time.Second
	for paths, seeds := range map[int]int{2: 30, 3: 50, 20: 3} {
		for _, share := range []float64{0.15, 0.26, 0.5} {
			for seed := range seeds {
				w := newLossWorld(seed, paths)
				during := w.run(length, slices.Repeat([]float64{share}, paths))
				after := w.run(length/4, make([]float64, paths))
				if during[0] != length || after[0] != length/4 {
					t.Errorf("%d paths, loss %v, seed %d: times by impaired paths: %v, and then %v", paths, share, seed, during, after)
				}
			}
		}
	}
}

func TestWorsePathsAreLossy(t *testing.T) {
	for name, c := range map[string]struct {
		before, loss []float64
		within       time.Duration
		want         []int
	}{
		"one of two":           {nil, []float64{0.3, 0}, 10 * time.Second, []int{0}},
		"30% each way":         {nil, []float64{0.51, 0, 0}, 4 * time.Second, []int{0}},
		"others lose a little": {nil, []float64{0.3, 0.04, 0.04}, 10 * time.Second, []int{0}},
		"most of them":         {nil, []float64{0.3, 0.3, 0.3, 0}, 10 * time.Second, []int{0, 1, 2}},
		"beside shared loss":   {[]float64{0.15, 0.15, 0.15}, []float64{0.58, 0.15, 0.15}, 15 * time.Second, []int{0}},
		"the loss moves":       {[]float64{0, 0.51}, []float64{0.51, 0}, 10 * time.Second, []int{0}},
		"the loss spreads":     {[]float64{0.3, 0, 0}, []float64{0.3, 0.3, 0.3}, 30 * time.Second, nil},
	} {
		for seed := range 30 {
			w := newLossWorld(seed, len(c.loss))
			if c.before != nil {
				w.run(15*time.Second, c.before)
			}
			w.run(c.within, c.loss)

			const lasting = 20 * time.Second
			if spent := w.run(lasting, c.loss); spent[len(c.want)] != lasting || !slices.Equal(w.impaired(), c.want) {
				t.Errorf("%s, seed %d: paths %v are impaired, want %v; times by their number: %v", name, seed, w.impaired(), c.want, spent)
			}
		}
	}
}

func TestDeadPathIsFoundDuringSharedLoss(t *testing.T) {
	for seed := range 30 {
		w := newLossWorld(seed, 3)
		w.run(10*time.Second, []float64{0.26, 0.26, 0.26})
		w.run(2200*time.Millisecond, []float64{1, 0.26, 0.26})
		if state, _ := w.paths[0].Verdict(); state != overlay.DataPathSilent {
			t.Errorf("seed %d: the path is %s", seed, state)
		}
	}
}

func TestSilenceDoesNotGrowWithoutProbes(t *testing.T) {
	w := newLossWorld(0, 1)
	w.run(2*time.Second, []float64{1})
	for range 100 {
		w.now = w.now.Add(echoInUse)
		w.paths[0].Skip(w.now)
	}
	if state, since := w.paths[0].Verdict(); state != overlay.DataPathSilent || w.now.Sub(since) > silenceTime {
		t.Errorf("the path has been %s for %v", state, w.now.Sub(since))
	}
}
