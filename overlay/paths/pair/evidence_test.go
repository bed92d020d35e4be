package pair

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// echoWorld probes paths in virtual time. Its fields describe the first path; the others are perfect.
type echoWorld struct {
	loss          float64 // of round trips
	delay, jitter time.Duration
	heldUntil     time.Time // probes wait in a queue until then
	idle          bool

	now      time.Time
	random   *rand.Rand
	paths    []*Evidence
	budget   EchoBudget
	inFlight []echoReply // by time
	sent     int
	states   []overlay.DataPathState
}

type echoReply struct {
	at  time.Time
	seq uint32
}

func newEchoWorld(seed, paths int) *echoWorld {
	w := &echoWorld{now: time.Unix(1e9, 0), delay: time.Millisecond, random: rand.New(rand.NewPCG(uint64(seed), 0))}
	for range paths {
		w.paths = append(w.paths, NewEvidence(0))
	}
	return w
}

func (w *echoWorld) run(d time.Duration) {
	end := w.now.Add(d)
	for w.now.Before(end) {
		w.step()
		w.now = w.budget.Next(w.now, w.paths)
		if len(w.inFlight) > 0 && w.inFlight[0].at.Before(w.now) {
			w.now = w.inFlight[0].at
		}
	}
	w.now = end
}

// step sends before it receives, which is the worse order after a pause.
func (w *echoWorld) step() {
	for _, e := range w.paths {
		if !w.idle {
			e.Use(w.now)
		}
	}
	for _, i := range w.budget.Spend(w.now, w.paths) {
		seq := w.paths[i].NextSeq()
		w.paths[i].Sent(w.now)
		w.sent++
		if i > 0 {
			w.paths[i].Replied(w.now, seq)
		} else if w.random.Float64() >= w.loss {
			delay := max(w.heldUntil.Sub(w.now), 0) + w.delay + time.Duration(w.random.Float64()*float64(w.jitter))
			w.inFlight = append(w.inFlight, echoReply{w.now.Add(delay), seq})
			slices.SortStableFunc(w.inFlight, func(a, b echoReply) int { return a.at.Compare(b.at) })
		}
	}

	for w.record(); len(w.inFlight) > 0 && !w.inFlight[0].at.After(w.now); w.record() {
		w.paths[0].Replied(w.now, w.inFlight[0].seq)
		w.inFlight = w.inFlight[1:]
	}
}

func (w *echoWorld) record() {
	CompareLoss(w.now, w.paths)
	if state, _ := w.paths[0].Verdict(); state != "" && (len(w.states) == 0 || w.states[len(w.states)-1] != state) {
		w.states = append(w.states, state)
	}
}

func (w *echoWorld) lose(share float64, d time.Duration) {
	w.loss = share
	w.run(d)
}

// warmUp runs for a random time, so that faults begin at any point between two probes.
func (w *echoWorld) warmUp() {
	w.run(5*time.Second + time.Duration(w.random.Int64N(int64(time.Second))))
}

func TestEvidenceVerdicts(t *testing.T) {
	const ms, s = time.Millisecond, time.Second
	type states = []overlay.DataPathState
	for _, c := range []struct {
		name  string
		seeds int
		play  func(*echoWorld)
		want  states
	}{
		{"fault", 50, func(w *echoWorld) { w.warmUp(); w.lose(1, 1400*ms) }, states{"working", "silent"}},
		{"fault before the traffic", 1, func(w *echoWorld) { w.lose(1, 1600*ms) }, states{"silent"}},
		{"fault on a watched path", 50, func(w *echoWorld) { w.idle = true; w.warmUp(); w.lose(1, 2200*ms) }, states{"working", "silent"}},
		{"return without traffic", 1, func(w *echoWorld) {
			w.idle = true
			w.lose(1, time.Hour)
			w.lose(0, 1100*ms)
		}, states{"silent", "working"}},
		{"short outage", 50, func(w *echoWorld) { w.warmUp(); w.lose(1, 900*ms); w.lose(0, 10*s) }, states{"working"}},
		{"flapping link", 1, func(w *echoWorld) {
			for range 10 {
				w.lose(1, 2*s)
				w.lose(0, 2*s)
			}
		}, states{"silent", "working", "silent", "lossy"}},
		{"2% loss each way", 2, func(w *echoWorld) { w.lose(0.04, 3*time.Hour) }, states{"working"}},
		{"2% loss, far away and reordered", 1, func(w *echoWorld) {
			w.delay, w.jitter = 600*ms, 200*ms
			w.lose(0.04, time.Hour)
		}, states{"working"}},
		{"30% loss", 200, func(w *echoWorld) { w.warmUp(); w.lose(0.3, 10*s) }, states{"working", "lossy"}},
		{"30% loss each way", 200, func(w *echoWorld) { w.warmUp(); w.lose(0.51, 5*s) }, states{"working", "lossy"}},
		{"lasting loss", 1, func(w *echoWorld) { w.lose(0.3, time.Hour); w.lose(0.51, time.Hour) }, states{"working", "lossy"}},
		{"loss ends", 50, func(w *echoWorld) { w.lose(0.3, 20*s); w.lose(0, 8*s) }, states{"working", "lossy", "working"}},
		{"distant first handshake", 1, func(w *echoWorld) {
			w.delay, w.heldUntil = 700*ms, w.now.Add(700*ms)
			w.run(10 * s)
		}, states{"working"}},
		{"growing queue", 20, func(w *echoWorld) {
			for range 5 {
				w.warmUp()
				w.delay += 700 * ms
			}
		}, states{"working"}},
		{"this daemon freezes", 50, func(w *echoWorld) {
			w.delay = 700 * ms
			for range 10 {
				w.warmUp()
				w.now = w.now.Add(time.Minute)
			}
		}, states{"working"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			for seed := range c.seeds {
				w := newEchoWorld(seed, 1)
				if c.play(w); !slices.Equal(w.states, c.want) {
					t.Errorf("seed %d: got %v, want %v", seed, w.states, c.want)
				}
			}
		})
	}
}

func TestSilenceBeginsWithTheFirstUnansweredProbe(t *testing.T) {
	w := newEchoWorld(0, 1)
	for range 2 {
		w.lose(0, 2*time.Second)
		fault := w.now
		w.lose(1, time.Minute)
		if _, since := w.paths[0].Verdict(); since.Before(fault) || since.Sub(fault) > echoInUse {
			t.Errorf("the silence begins %v after the fault", since.Sub(fault))
		}
	}
}

func TestEchoBudgetDegradesGracefully(t *testing.T) {
	for paths, limit := range map[int]time.Duration{50: 1400 * time.Millisecond, 150: 2 * time.Second, 1000: 6500 * time.Millisecond} {
		for seed := range 2 {
			w := newEchoWorld(seed, paths)
			start := w.now
			w.warmUp()
			w.lose(1, limit)

			if want := []overlay.DataPathState{"working", "silent"}; !slices.Equal(w.states, want) {
				t.Errorf("%d paths, seed %d: got %v after %v, want %v", paths, seed, w.states, limit, want)
			}
			if most := int(w.now.Sub(start)/EchoTick+1) * EchoesPerTick; w.sent > most {
				t.Errorf("%d paths: sent %d probes, want at most %d", paths, w.sent, most)
			}
		}
	}
}
