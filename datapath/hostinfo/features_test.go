package hostinfo

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/testenv"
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
			t.Errorf("%s: %v", release, err)
		}
	}
}

// A link kind that no kernel has stands in for one whose module is missing.
func TestMissingLinkKindIsUnsupported(t *testing.T) {
	testenv.NeedRoot(t)
	err := netns.Temporary(func() error { return tryDevice("heddle-none") })
	if datapath.FaultOf(err) != datapath.Unsupported ||
		!strings.Contains(err.Error(), "load the module heddle-none") {
		t.Errorf("got %v, want an Unsupported error that names the module", err)
	}
}
