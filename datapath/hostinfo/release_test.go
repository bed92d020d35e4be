package hostinfo

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

func TestCheckRelease(t *testing.T) {
	for release, old := range map[string]bool{
		"4.18.0-553.el8_10.x86_64": true,
		"5.4.0-42-generic":         true,
		"5.9.16":                   true,
		"5.10.0-32-amd64":          false,
		"5.14.0-503.el9.x86_64":    false,
		"6.1.0-37-amd64":           false,
		"10.0":                     false,
		"rolling":                  false,
	} {
		err := checkRelease(release)
		if (datapath.FaultOf(err) == datapath.Unsupported) != old || old &&
			!strings.Contains(err.Error(), release) {
			t.Errorf("checkRelease(%q) = %v, want unsupported: %v", release, err, old)
		}
	}
}

func TestScrubsRedirects(t *testing.T) {
	for release, want := range map[string]bool{
		"5.19.17":          false,
		"6.14.11":          false,
		"6.15.0-rc6":       true,
		"6.17.0-5-generic": true,
		"7.0":              true,
		"rolling":          false,
	} {
		if got := scrubsRedirects(release); got != want {
			t.Errorf("scrubsRedirects(%q) = %v, want %v", release, got, want)
		}
	}
}
