// Package duration parses and adds the durations that users give in flags and in the files of `heddle
// apply`.
package duration

import (
	"math"
	"strconv"
	"strings"
	"time"
)

// Parse is like [time.ParseDuration], but also accepts a whole number of days, such as 30d.
func Parse(s string) (time.Duration, error) {
	if number, ok := strings.CutSuffix(s, "d"); ok {
		if days, err := strconv.ParseInt(number, 10, 32); err == nil {
			s = strconv.FormatInt(days*24, 10) + "h"
		}
	}
	return time.ParseDuration(s)
}

// Sum returns a+b, or the longest duration if that is too large.
func Sum(a, b time.Duration) time.Duration {
	if b > 0 && a > math.MaxInt64-b {
		return math.MaxInt64
	}
	return a + b
}
