package health

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestModes(t *testing.T) {
	labels := func(value string) map[string]string {
		if value == "unset" {
			return nil
		}
		return map[string]string{LabelLifecycle: value}
	}
	for _, c := range []struct {
		container, network string
		want               Mode
		invalid            bool
	}{
		{"unset", "unset", Ranked, false},
		{"unset", "strict", Strict, false},
		{"true", "false", Ignored, false},
		{"strict", "false", Strict, false},
		{"false", "strict", Ignored, false},
		{"strcit", "unset", Ignored, true},
		{"", "unset", Ignored, true},
	} {
		_, err := ParseMode(labels(c.container))
		if got := ModeOf(labels(c.container), labels(c.network)); got != c.want || (err != nil) != c.invalid {
			t.Errorf("%+v: got mode %d and error %v", c, got, err)
		}
	}
}

func TestPauseKeepsHealth(t *testing.T) {
	for _, own := range []Mode{Ranked, Strict} {
		for _, inherited := range []Mode{Ranked, Strict} {
			for _, result := range []string{overlay.HealthHealthy, ContainerStarting, ContainerUnhealthy} {
				before := Lifecycle{Health: ContainerUnknown}.Observe(own.Apply(result))
				paused := before.Observe(ContainerPaused).Observe(ContainerPaused)
				if after := paused.Observe(own.Apply(ContainerStarting)); after != before {
					t.Errorf("a pause changed %+v to %+v", before, after)
				}

				excluded := result != overlay.HealthHealthy && (own == Strict || inherited == Strict)
				want := Status{Engine: ContainerPaused, Strict: excluded, Checked: "starting: timed out"}
				if got := Parse(paused.Combine(want.Checked, inherited).String()); got != want {
					t.Errorf("%+v in mode %d is %q, want %q", paused, inherited, got, want)
				}
			}
		}
	}
}

func TestTimeoutHidesNoRefusal(t *testing.T) {
	slow := Verdict{State: overlay.HealthUnhealthy, Cause: TimedOut + ": " + strings.Repeat("output ", 100)}
	for other, want := range map[Verdict]bool{
		{State: overlay.HealthHealthy}:                     false,
		{State: overlay.HealthStarting}:                    true,
		{State: overlay.HealthUnhealthy, Cause: "refused"}: true,
	} {
		if got := Combine([]Verdict{slow, other}); ParseVerdict(got).Excludes() != want {
			t.Errorf("a timeout and %+v combine to %q", other, got)
		}
	}
}
