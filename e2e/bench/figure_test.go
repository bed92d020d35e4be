//go:build linux

package main

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
)

func TestStatistics(t *testing.T) {
	hundred := make([]float64, 100)
	for i := range hundred {
		hundred[i] = float64(100 - i) // 100 to 1, not sorted
	}
	for _, tc := range []struct {
		name                   string
		samples                []float64
		low, median, p99, high float64
	}{
		{"none", nil, 0, 0, 0, 0},
		{"one", []float64{7}, 7, 7, 7, 7},
		{"two", []float64{3, 1}, 1, 2, 3, 3},
		{"three", []float64{5, 1, 2}, 1, 2, 5, 5},
		{"a hundred", hundred, 1, 50.5, 99, 100},
		{"two hundred", append(hundred, hundred...), 1, 50.5, 99, 100},
		{"negative", []float64{-2, -1, 4, 1}, -2, 0, 4, 4},
	} {
		first := append([]float64(nil), tc.samples...)
		var f result
		f.summarize(tc.samples)
		if f.N != len(tc.samples) || f.Min != tc.low || f.Median != tc.median || f.P99 != tc.p99 || f.Max != tc.high {
			t.Errorf("%s: unexpected statistics: %+v", tc.name, f)
		}
		for i := range first {
			if first[i] != tc.samples[i] {
				t.Fatalf("%s: summarize reordered the samples", tc.name)
			}
		}
	}
}

func TestVerdict(t *testing.T) {
	f := result{N: 3, Min: 1, Median: 5, P99: 20, Max: 21}
	for _, tc := range []struct {
		want []target
		is   string
	}{
		{nil, ""},
		{[]target{atMost(median, 5)}, "met"},
		{[]target{atMost(median, 4.9)}, "MISSED"},
		{[]target{atMost(median, 5), atMost(p99, 19)}, "MISSED"},
		{[]target{atMost(statMax, 20)}, "MISSED"},
		{[]target{atMost(p99, 20), atMost(statMax, 21)}, "met"},
		{[]target{atLeast(median, 5)}, "met"},
		{[]target{atLeast(median, 6)}, "MISSED"},
	} {
		if f.Targets = tc.want; f.verdict() != tc.is {
			t.Errorf("%s: verdict is %q, want %q", f.formatTargets(), f.verdict(), tc.is)
		}
	}
	none := result{Targets: []target{atMost(median, 5)}}
	if none.verdict() != "MISSED" {
		t.Error("a row without samples met its target")
	}
}

func TestFormatNumber(t *testing.T) {
	for v, s := range map[float64]string{0: "0", 0.123: "0.12", 9.876: "9.88", 12.34: "12.3", 1306.185: "1306", -0.5: "-0.50", -12.34: "-12.3"} {
		if formatNumber(v) != s {
			t.Errorf("formatNumber(%v) = %s, want %s", v, formatNumber(v), s)
		}
	}
}

func TestMergeReports(t *testing.T) {
	same := conditions{Version: "v1", Cores: 2}
	old := report{same, []result{{Step: "leader", Name: "old"}, {Step: "disk", Name: "a"}, {Step: "disk", Name: "b"}}}
	current := report{same, []result{{Step: "leader", Name: "new"}}}
	if got := rowNames(current.merge(old)); got != "a b new" {
		t.Errorf("merged rows = %q, want a b new", got)
	}
	old.Version = "v0"
	if got := rowNames(current.merge(old)); got != "new" {
		t.Errorf("rows of another version were kept: %q", got)
	}
}

func TestFailedStepDoesNotStopOthers(t *testing.T) {
	measure := func(err error) func(*bench, context.Context) error {
		return func(b *bench, _ context.Context) error {
			b.add(result{Name: b.step}, []float64{1})
			return err
		}
	}
	b, broken := new(bench), errors.New("broken")
	err := b.runStage(t.Context(), cluster.Config{}, []step{{"a", measure(nil)}, {"b", measure(broken)}, {"c", measure(nil)}})
	if got := rowNames(report{Results: b.results}); !errors.Is(err, broken) || got != "a c" {
		t.Errorf("got the rows %q and the error %v", got, err)
	}
}

func rowNames(r report) string {
	var out []string
	for _, f := range r.Results {
		out = append(out, f.Name)
	}
	return strings.Join(out, " ")
}
