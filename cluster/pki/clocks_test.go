package pki

import (
	"testing"
	"time"
)

func TestOffClock(t *testing.T) {
	const h = time.Hour
	for _, tc := range []struct {
		name  string
		ahead []time.Duration
		all   int
		by    time.Duration
	}{
		{"single host", nil, 1, 0},
		{"two hosts are inconclusive", []time.Duration{5 * h}, 2, 0},
		{"all agree", []time.Duration{0, time.Second}, 3, 0},
		{"another one is off", []time.Duration{0, 5 * h}, 3, 0},
		{"this one is off", []time.Duration{5 * h, 5*h + time.Second}, 3, 5*h + time.Second},
		{"this one is ahead", []time.Duration{-5 * h, -5 * h, 0}, 5, 0},
		{"most of five", []time.Duration{-5 * h, -5 * h, -5 * h, 0}, 5, -5 * h},
		{"one is unreachable", []time.Duration{5 * h}, 3, 0},
		{"all disagree", []time.Duration{5 * h, 10 * h, 15 * h}, 4, 0},
	} {
		if by, off := ClockSkew(tc.ahead, tc.all, h); by != tc.by || off != (tc.by != 0) {
			t.Errorf("%s: offset %v, skewed %v; want offset %v", tc.name, by, off, tc.by)
		}
	}
}
