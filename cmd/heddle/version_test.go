package main

import (
	"runtime/debug"
	"testing"
)

func TestVersionFromBuildInfo(t *testing.T) {
	const revision = "8607ee4aa0b1c2d3e4f5061728394a5b6c7d8e9f"
	for name, tc := range map[string]struct {
		linked  versionRow
		info    debug.BuildInfo
		version string
		commit  string
	}{
		"make build": {
			versionRow{Version: "v0.1.0-3-g8607ee4", Commit: revision},
			debug.BuildInfo{Main: debug.Module{Version: "(devel)"}},
			"v0.1.0-3-g8607ee4", revision,
		},
		"go build in a clone": {
			versionRow{},
			debug.BuildInfo{
				Main:     debug.Module{Version: "v0.1.1-0.20261220223800-8607ee4aa0b1+dirty"},
				Settings: []debug.BuildSetting{{Key: "vcs.revision", Value: revision}},
			},
			"v0.1.1-0.20261220223800-8607ee4aa0b1+dirty", revision,
		},
		"go install of a commit": {
			versionRow{},
			debug.BuildInfo{Main: debug.Module{Version: "v0.0.0-20261220223800-8607ee4aa0b1"}},
			"v0.0.0-20261220223800-8607ee4aa0b1", "8607ee4aa0b1",
		},
		"go install of a release": {
			versionRow{},
			debug.BuildInfo{Main: debug.Module{Version: "v0.1.0"}},
			"v0.1.0", "",
		},
	} {
		got := tc.linked
		if got.complete(&tc.info); got.Version != tc.version || got.Commit != tc.commit {
			t.Errorf("%s: %q of commit %q, want %q of %q", name, got.Version, got.Commit, tc.version, tc.commit)
		}
	}
}
