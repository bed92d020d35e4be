package inspection

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay/problem"
)

func TestCache(t *testing.T) {
	const recent = 5 * time.Second
	finds := func(code problem.Code, after time.Duration) func() []problem.Problem {
		return func() []problem.Problem {
			time.Sleep(after)
			return []problem.Problem{{Code: code}}
		}
	}

	for name, c := range map[string]struct {
		age, otherTakes, maxAge time.Duration
		otherIsCanceled         bool
		want                    []problem.Code
	}{
		"a recent result":         {age: time.Second, maxAge: recent, want: []problem.Code{"first"}},
		"an old result":           {age: recent, maxAge: recent, want: []problem.Code{"own"}},
		"another reader":          {age: time.Hour, otherTakes: time.Second, maxAge: recent, want: []problem.Code{"other"}},
		"a slow reader":           {age: recent, otherTakes: recent, maxAge: recent, want: []problem.Code{"first"}},
		"a hung reader":           {age: time.Hour, otherTakes: time.Hour, maxAge: recent, want: []problem.Code{"first", problem.NotChecked}},
		"an interrupted reader":   {age: time.Hour, otherTakes: time.Second, otherIsCanceled: true, maxAge: recent, want: []problem.Code{"own"}},
		"doctor after a slow one": {age: recent, otherTakes: recent, want: []problem.Code{"own"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			var cache Cache
			cache.Get(t.Context(), recent, finds("first", 0))
			time.Sleep(c.age)

			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			if c.otherTakes > 0 {
				go cache.Get(ctx, recent, finds("other", c.otherTakes))
				defer time.Sleep(2 * c.otherTakes)
				synctest.Wait()
			}
			if c.otherIsCanceled {
				cancel()
			}

			var got []problem.Code
			for _, p := range cache.Get(t.Context(), c.maxAge, finds("own", 0)) {
				got = append(got, p.Code)
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("%s: got %v, want %v", name, got, c.want)
			}
		})
	}
}

// The HTTP server recovers from a panic in a handler, and the daemon goes on.
func TestPanicReleasesCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var cache Cache
		func() {
			defer func() { _ = recover() }()
			cache.Get(t.Context(), time.Second, func() []problem.Problem { panic("a bug") })
		}()

		got := cache.Get(t.Context(), time.Second, func() []problem.Problem { return []problem.Problem{{Code: "own"}} })
		if len(got) != 1 || got[0].Code != "own" {
			t.Errorf("got %v, want the result of a new inspection", got)
		}
	})
}
