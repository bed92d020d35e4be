//go:build linux

package main

import (
	"fmt"
	"math"
	"slices"
	"strings"
)

// result is one row of results, with its targets.
type result struct {
	Step    string   `json:"step"` // the step that measured it
	Name    string   `json:"name"`
	Unit    string   `json:"unit"`
	N       int      `json:"n"` // number of samples
	Min     float64  `json:"min"`
	Median  float64  `json:"median"`
	P99     float64  `json:"p99"`
	Max     float64  `json:"max"`
	Targets []target `json:"want,omitempty"`
	Note    string   `json:"note,omitempty"` // the method, if the name does not make it clear

	// A ratio of interleaved pairs can also have the baseline's median rate, and the 95% confidence
	// interval of its own median.
	Baseline float64   `json:"baseline,omitempty"`
	Interval []float64 `json:"interval,omitempty"`
}

// target is a bound on one of a row's statistics.
type target struct {
	Stat         stat    `json:"of"`
	Bound        float64 `json:"bound"`
	IsLowerBound bool    `json:"least,omitempty"` // a lower bound rather than an upper one
}

type stat string

const (
	statMin stat = "min"
	median  stat = "median"
	p99     stat = "p99"
	statMax stat = "max"
)

func atMost(s stat, bound float64) target { return target{Stat: s, Bound: bound} }
func atLeast(s stat, bound float64) target {
	return target{Stat: s, Bound: bound, IsLowerBound: true}
}

func (w target) String() string {
	sign := "≤"
	if w.IsLowerBound {
		sign = "≥"
	}
	return fmt.Sprintf("%s %s %g", w.Stat, sign, w.Bound)
}

// summarize computes the statistics from the samples.
func (f *result) summarize(samples []float64) {
	s := slices.Sorted(slices.Values(samples))
	f.N = len(s)
	if f.N == 0 {
		return
	}
	f.Min, f.Median, f.P99, f.Max = s[0], (s[(f.N-1)/2]+s[f.N/2])/2, quantile(s, 0.99), s[f.N-1]
}

// quantile returns the nearest-rank quantile of sorted, which must not be empty.
func quantile(sorted []float64, share float64) float64 {
	rank := int(math.Ceil(share * float64(len(sorted))))
	return sorted[max(rank, 1)-1]
}

func (f result) stat(s stat) float64 {
	switch s {
	case statMin:
		return f.Min
	case median:
		return f.Median
	case p99:
		return f.P99
	}
	return f.Max
}

// verdict returns "met", "MISSED", or "" if the row has no target.
func (f result) verdict() string {
	if len(f.Targets) == 0 {
		return ""
	}
	for _, w := range f.Targets {
		if got := f.stat(w.Stat); f.N == 0 || w.IsLowerBound && got < w.Bound || !w.IsLowerBound && got > w.Bound {
			return "MISSED"
		}
	}
	return "met"
}

func (f result) formatTargets() string {
	var out []string
	for _, w := range f.Targets {
		out = append(out, w.String())
	}
	return strings.Join(out, ", ")
}
