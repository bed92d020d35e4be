//go:build linux

package main

import (
	"fmt"
	"math"
	"slices"
	"strings"
)

// figure is one row of results, with its targets.
type figure struct {
	Step   string  `json:"step"` // the step that measured it
	Name   string  `json:"name"`
	Unit   string  `json:"unit"`
	N      int     `json:"n"` // number of samples
	Min    float64 `json:"min"`
	Median float64 `json:"median"`
	P99    float64 `json:"p99"`
	Max    float64 `json:"max"`
	Want   []want  `json:"want,omitempty"`
	Note   string  `json:"note,omitempty"` // the method, if the name does not make it clear
}

// want is a target: a bound on one of a row's statistics.
type want struct {
	Of    stat    `json:"of"`
	Bound float64 `json:"bound"`
	Least bool    `json:"least,omitempty"` // a lower bound rather than an upper one
}

type stat string

const (
	least  stat = "min"
	median stat = "median"
	p99    stat = "p99"
	most   stat = "max"
)

func atMost(of stat, bound float64) want  { return want{Of: of, Bound: bound} }
func atLeast(of stat, bound float64) want { return want{Of: of, Bound: bound, Least: true} }

func (w want) String() string {
	sign := "≤"
	if w.Least {
		sign = "≥"
	}
	return fmt.Sprintf("%s %s %g", w.Of, sign, w.Bound)
}

// measure computes the statistics from the samples.
func (f *figure) measure(samples []float64) {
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

func (f figure) stat(of stat) float64 {
	switch of {
	case least:
		return f.Min
	case median:
		return f.Median
	case p99:
		return f.P99
	}
	return f.Max
}

// verdict returns "met", "MISSED", or "" if the row has no target.
func (f figure) verdict() string {
	if len(f.Want) == 0 {
		return ""
	}
	for _, w := range f.Want {
		if got := f.stat(w.Of); f.N == 0 || w.Least && got < w.Bound || !w.Least && got > w.Bound {
			return "MISSED"
		}
	}
	return "met"
}

func (f figure) targets() string {
	var out []string
	for _, w := range f.Want {
		out = append(out, w.String())
	}
	return strings.Join(out, ", ")
}
