package overlay

import (
	"testing"
	"time"
)

func TestParseCycle(t *testing.T) {
	const day = 24 * time.Hour
	for in, want := range map[string]Cycle{
		"90d": Cycle(90 * day), "12h": Cycle(12 * time.Hour), "90m": Cycle(90 * time.Minute),
		"365d": Cycle(365 * day), "never": Never, "0": Never,
		"": 0, "90": 0, "-1": 0, "-90d": 0, "1.5d": 0, "d": 0, "59m": 0, "-1ns": 0, "0d": 0,
		"9999999d": 0,
	} {
		got, err := ParseCycle("--rotate-keys", in)
		if got != want && err == nil || (err == nil) == (want == 0) {
			t.Errorf("ParseCycle(%q) = %v, %v; want %v", in, got, err, want)
		}
		if again, err := ParseCycle("", got.String()); want != 0 && (again != got || err != nil) {
			t.Errorf("%q is formatted as %s, which parses as %v", in, got, again)
		}
	}
}

// By default, the signing and gossip keys are rotated every 90 days, and the CA never is.
func TestKeyRotationDueTimes(t *testing.T) {
	made := KeyTimes{CA: 1000, Signing: 2000, Gossip: 3000}
	due := func(p Params, i int) int64 {
		if at := p.Keys(made)[i].Due; !at.IsZero() {
			return at.Unix()
		}
		return 0
	}
	const day = 24 * 3600
	for name, tc := range map[string]struct {
		Params
		want [3]int64
	}{
		"by default": {Params{}, [3]int64{0, 2000 + 90*day, 3000 + 90*day}},
		"configured": {
			Params{RotateKeys: MinCycle, RotateCA: Cycle(time.Hour * 24)},
			[3]int64{1000 + day, 2000 + 3600, 3000 + 3600},
		},
		"never": {Params{RotateKeys: Never, RotateCA: Never}, [3]int64{}},
	} {
		for i, want := range tc.want {
			if got := due(tc.Params, i); got != want {
				t.Errorf("%s: %s is due at %d, want %d", name, tc.Keys(made)[i].Key, got, want)
			}
		}
	}
}
