package duration

import (
	"math"
	"testing"
	"time"
)

func TestParse(t *testing.T) {
	for text, want := range map[string]time.Duration{"0": 0, "90s": 90 * time.Second, "2d": 48 * time.Hour, "-1d": -24 * time.Hour} {
		if got, err := Parse(text); got != want || err != nil {
			t.Errorf("Parse(%q) = %v, %v", text, got, err)
		}
	}
	for _, text := range []string{"", "d", "1", "1hd", "106752d", "9223372036854775807d"} {
		if got, err := Parse(text); err == nil {
			t.Errorf("Parse(%q) = %v", text, got)
		}
	}
}

func TestSum(t *testing.T) {
	if small, large := Sum(1, 2), Sum(time.Minute, math.MaxInt64-1); small != 3 || large != math.MaxInt64 {
		t.Errorf("got %v and %v", small, large)
	}
}
