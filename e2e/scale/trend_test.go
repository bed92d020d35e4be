//go:build linux

package main

import "testing"

func TestTrend(t *testing.T) {
	for _, tc := range []struct {
		name    string
		samples []float64
		want    trend
	}{
		{"flat", []float64{5, 5, 5, 5, 5, 5, 5, 5, 5, 5, 5, 5}, trend{5, 5, false}},
		{"warm-up", []float64{1, 20, 40, 50, 50, 50, 50, 50, 50, 50, 50, 50}, trend{50, 50, false}},
		{"steady leak", []float64{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12}, trend{5, 11, true}},
		{"late step", []float64{5, 5, 5, 5, 5, 5, 5, 5, 5, 5, 9, 9}, trend{5, 9, true}},
		{"growth equal to the slack", []float64{5, 5, 5, 5, 5, 5, 6, 6, 6, 7, 7, 7}, trend{5, 7, false}},
		{"one spike at the end", []float64{5, 5, 5, 5, 5, 5, 5, 5, 5, 5, 5, 90}, trend{5, 5, false}},
		{"sawtooth", []float64{1, 5, 9, 1, 5, 9, 1, 5, 9, 1, 5, 9}, trend{5, 5, false}},
		{"leak under a sawtooth", []float64{1, 5, 9, 3, 7, 11, 5, 9, 13, 7, 11, 15}, trend{7, 11, true}},
		{"shrinking", []float64{12, 11, 10, 9, 8, 7, 6, 5, 4, 3, 2, 1}, trend{8, 2, false}},
		{"uneven quarters", []float64{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14}, trend{5, 13, true}},
	} {
		if got := trendOf(tc.samples, 2); got != tc.want {
			t.Errorf("%s: got %+v, want %+v", tc.name, got, tc.want)
		}
	}
}
