package wake

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestTicksCoincide(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		want := time.Now().Add(time.Second)
		early := Tick(time.Second)
		time.Sleep(700 * time.Millisecond)
		late := Tick(time.Second)
		if a, b := <-early, <-late; !a.Equal(want) || !b.Equal(want) {
			t.Errorf("ticks at %v and %v, want both at %v", a, b, want)
		}
		if next := <-Tick(time.Second); next.Sub(want) != time.Second {
			t.Errorf("the next tick came after %v", next.Sub(want))
		}
	})
}

func TestResyncDelay(t *testing.T) {
	for objects, longest := range map[int]time.Duration{
		0: 30 * time.Second, 50: 30 * time.Second, 300: 3 * time.Minute, 10000: 5 * time.Minute,
	} {
		seen := map[time.Duration]bool{}
		for range 100 {
			d := ResyncDelay(30*time.Second, objects)
			if seen[d] = true; d > longest || d < longest*4/5 {
				t.Fatalf("%d objects: %v, want %v to %v", objects, d, longest*4/5, longest)
			}
		}
		if len(seen) == 1 {
			t.Errorf("%d objects: the delay has no jitter", objects)
		}
	}
}
