package judge

import (
	"testing"

	"github.com/heddle-net/heddle/diag/problems"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

func TestOldVersionsAreOutages(t *testing.T) {
	unknown, old := []string{"n3 (version unknown)"}, []string{"n3 (heddle v1, supports level 12)"}
	for name, tc := range map[string]struct {
		level               int
		oldManagers, tooOld []string
		outages             int
	}{
		"an old worker":                       {overlay.Level, nil, old, 1},
		"an old manager":                      {overlay.MinLevel - 1, old, old, 1},
		"a lost manager holds the level back": {overlay.MinLevel - 1, unknown, nil, 1},
		"the level is about to rise":          {overlay.MinLevel - 1, nil, nil, 0},
		"a lost manager":                      {overlay.Level, unknown, nil, 0},
	} {
		found := Cluster{State: &overlay.ClusterState{Level: tc.level}, OldManagers: tc.oldManagers, TooOld: tc.tooOld}.versions()
		if len(found) != tc.outages {
			t.Errorf("%s: got %v, want %d outages", name, found, tc.outages)
		}
		for _, p := range found {
			if kind, _ := problems.KindOf(p.Code); p.Code != problem.UpgradeRequired || kind.Severity != problem.Outage {
				t.Errorf("%s: got %s, a %s", name, p.Code, kind.Severity)
			}
		}
	}
}
