package main

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

// A tagged commit has the tag as its version, and later commits have pseudo-versions based on it.
func TestVersions(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("GIT_CONFIG_GLOBAL", os.DevNull)
	for _, step := range []struct{ line, want string }{
		{"git init -q . && echo > a && git add a && COMMIT", "v0.0.0-20300102030405-"},
		{"git tag v0.1.0", "v0.1.0"},
		{"echo >> a", "v0.1.0+dirty"},
		{"COMMIT", "v0.1.1-0.20300102030405-"},
	} {
		line := strings.ReplaceAll(step.line, "COMMIT", "git -c user.name=heddle -c user.email=heddle@example.org commit -qam a")
		c := exec.Command("sh", "-ec", line)
		c.Env = append(os.Environ(), "GIT_COMMITTER_DATE=2030-01-02T03:04:05Z")
		if out, err := c.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", line, err, out)
		}
		r, err := describe("dist")
		if err != nil || r.version != step.want && (!strings.HasSuffix(step.want, "-") || !strings.HasPrefix(r.version, step.want)) {
			t.Errorf("after %s: got version %s, %v; want %s", step.line, r.version, err, step.want)
		}
	}
}
