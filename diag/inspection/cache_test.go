package inspection

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/diag/problems"
	"github.com/heddle-net/heddle/overlay/problem"
)

const (
	small  = 10 * time.Millisecond
	router = 900 * time.Millisecond // a host with 200,000 routes
)

func finds(code problem.Code, after time.Duration) func() []problem.Problem {
	return func() []problem.Problem {
		time.Sleep(after)
		return []problem.Problem{{Code: code}}
	}
}

func codes(all []problem.Problem) (got []problem.Code) {
	for _, p := range all {
		got = append(got, p.Code)
	}
	return got
}

func TestCache(t *testing.T) {
	first, own, tooOld := []problem.Code{"first"}, []problem.Code{"own"}, []problem.Code{"first", problem.NotChecked}
	for name, c := range map[string]struct {
		need                  Need
		cost, age, otherTakes time.Duration
		want                  []problem.Code
		waits                 time.Duration
	}{
		"a recent result":            {need: Recent, cost: small, age: time.Second, want: first},
		"an old result":              {need: Recent, cost: small, age: minInterval, want: own, waits: small},
		"another reader":             {need: Recent, age: time.Hour, otherTakes: time.Second, want: []problem.Code{"other"}, waits: time.Second},
		"a slow reader":              {need: Recent, age: minInterval, otherTakes: time.Minute, want: first, waits: sharedWait},
		"a hung reader":              {need: Recent, age: time.Hour, otherTakes: time.Hour, want: tooOld, waits: sharedWait},
		"doctor":                     {need: Fresh, cost: router, age: time.Second, want: own, waits: router},
		"doctor after a slow reader": {need: Fresh, age: minInterval, otherTakes: time.Minute, want: own, waits: time.Minute},
		"status on a busy host":      {need: Recent, cost: 2 * cheap, age: minInterval, want: own, waits: 2 * cheap},
		"a router's dashboard":       {need: Recent, cost: router, age: 2 * minInterval, want: first},
		"cron on a router":           {need: Recent, cost: router, age: maxRecentAge, want: own, waits: router},
		"cron with a full table":     {need: Recent, cost: 5 * time.Second, age: time.Hour, want: own, waits: 5 * time.Second},
		"an idle router":             {need: Paced, cost: router, age: time.Minute, want: first},
		"a scrape of a small host":   {need: Prompt, cost: small, age: time.Hour, want: own, waits: small},
		"a scrape of a router":       {need: Prompt, cost: router, age: 2 * time.Minute, want: first},
		"a router's first scrape":    {need: Prompt, cost: router, age: time.Hour, want: tooOld},
		"a scrape beside a hung one": {need: Prompt, age: time.Hour, otherTakes: time.Hour, want: tooOld},
	} {
		synctest.Test(t, func(t *testing.T) {
			defer time.Sleep(2 * time.Hour) // for the inspections that nobody waits for
			var cache Cache
			for range 2 {
				time.Sleep(time.Second)
				cache.Get(t.Context(), Fresh, finds("first", c.cost))
			}
			time.Sleep(c.age)
			if c.otherTakes > 0 {
				go cache.Get(t.Context(), Recent, finds("other", c.otherTakes))
				time.Sleep(time.Nanosecond)
			}

			began := time.Now()
			got := codes(cache.Get(t.Context(), c.need, finds("own", c.cost)))
			if waited := time.Since(began).Round(time.Millisecond); !slices.Equal(got, c.want) || waited != c.waits {
				t.Errorf("%s: got %v after %v, want %v after %v", name, got, waited, c.want, c.waits)
			}
		})
	}
}

func TestInspectionOutlastsItsReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var cache Cache
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if got := codes(cache.Get(ctx, Recent, finds("slow", 2*time.Second))); !slices.Equal(got, []problem.Code{problem.NotChecked}) {
			t.Errorf("the first reader got %v, want that nothing was checked", got)
		}
		if got := codes(cache.Get(t.Context(), Recent, finds("own", 0))); !slices.Equal(got, []problem.Code{"slow"}) {
			t.Errorf("the next reader got %v, want the first one's result", got)
		}
	})
}

func TestOneSlowInspectionDelaysNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var cache Cache
		cache.Get(t.Context(), Paced, finds("first", small))
		time.Sleep(minInterval)
		cache.Get(t.Context(), Paced, finds("slow", minInterval))
		if got := codes(cache.Get(t.Context(), Paced, finds("own", small))); !slices.Equal(got, []problem.Code{"own"}) {
			t.Errorf("got %v, want the result of a new inspection", got)
		}
	})
}

func TestPanicIsReportedAndReleasesCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var cache Cache
		crashed := codes(cache.Get(t.Context(), Recent, func() []problem.Problem { panic("a bug") }))
		time.Sleep(minInterval)
		if got := append(crashed, codes(cache.Get(t.Context(), Recent, finds("own", 0)))...); !slices.Equal(got, []problem.Code{problem.NotChecked, "own"}) {
			t.Errorf("got %v, want that nothing was checked, and then a new result", got)
		}
	})
}

// Prometheus scrapes a host for an hour, and then stops. A problem begins just after the scrape at half time.
func TestScrapes(t *testing.T) {
	for _, c := range []struct {
		cost, every, shownWithin time.Duration
		maxInspections           int64
	}{
		{small, 15 * time.Second, 30 * time.Second, 245},
		{small, 30 * time.Second, 30 * time.Second, 245},
		{small, time.Minute, time.Minute, 245},
		{200 * time.Millisecond, 15 * time.Second, time.Minute, 185},
		{router, 15 * time.Second, 2 * time.Minute, 42},
		{router, time.Minute, 3 * time.Minute, 42},
		{10 * time.Second, 15 * time.Second, 6 * time.Minute, 14},
	} {
		synctest.Test(t, func(t *testing.T) {
			var cache Cache
			var list problems.List
			var inspections atomic.Int64
			start := time.Now()
			broken := start.Add(30*time.Minute + time.Second)
			inspect := func() (found []problem.Problem) {
				inspections.Add(1)
				if time.Now().After(broken) {
					found = append(found, problem.Problem{Code: problem.HostRoute})
				}
				time.Sleep(c.cost)
				return found
			}
			read := func(need Need) []problem.Problem {
				now := time.Now()
				return list.Update(now, "n1", problems.Found{Added: cache.Get(t.Context(), need, inspect)}, problems.Silences{}).Problems
			}
			scraped := make(chan struct{}, 1)
			go BetweenScrapes(t.Context(), scraped, func() { read(Paced) })

			var shown time.Time
			for at := start; at.Sub(start) < time.Hour; at = at.Add(c.every) {
				time.Sleep(time.Until(at))
				scraped <- struct{}{}
				for _, p := range read(Prompt) {
					switch {
					case time.Since(p.Since) < 10*time.Second:
					case p.Code == problem.NotChecked:
						t.Errorf("%+v: not checked after %v", c, at.Sub(start))
					case shown.IsZero():
						shown = at
					}
				}
				if took := time.Since(at); took > cheap || took > small && at != start {
					t.Errorf("%+v: the scrape after %v took %v", c, at.Sub(start), took)
				}
			}
			if shown.IsZero() || shown.Sub(broken) > c.shownWithin {
				t.Errorf("%+v: the problem was shown after %v", c, shown.Sub(broken))
			}

			time.Sleep(time.Minute)
			total := inspections.Load()
			time.Sleep(time.Hour)
			if total > c.maxInspections || inspections.Load() != total {
				t.Errorf("%+v: %d inspections while it was scraped, and %d afterwards", c, total, inspections.Load()-total)
			}
		})
	}
}
