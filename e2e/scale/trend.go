//go:build linux

package main

import "slices"

// minSamples is the fewest samples whose quarters have a median that ignores an outlier.
const minSamples = 12

// trend compares a resource's use early and late in a soak test.
type trend struct {
	early, late float64
	grows       bool
}

// trendOf compares the medians of the second and the last quarter of at least minSamples samples.
// The first quarter is ignored, because caches and pools fill during it. The resource grows if the
// difference exceeds slack.
func trendOf(samples []float64, slack float64) trend {
	n := len(samples) / 4
	early, late := median(samples[n:2*n]), median(samples[len(samples)-n:])
	return trend{early, late, late-early > slack}
}

func median(samples []float64) float64 {
	return slices.Sorted(slices.Values(samples))[len(samples)/2]
}
