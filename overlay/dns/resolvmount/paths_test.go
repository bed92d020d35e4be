//go:build linux

package resolvmount

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestWalk(t *testing.T) {
	root := t.TempDir()
	for link, target := range map[string]string{
		"etc/relative": "../run/stub", "etc/absolute": "/var/run/stub", "var/run": "/run", "etc/loop": "loop",
	} {
		link = filepath.Join(root, link)
		if err := errors.Join(os.MkdirAll(filepath.Dir(link), 0o755), os.Symlink(target, link)); err != nil {
			t.Fatal(err)
		}
	}

	for file, want := range map[string]string{
		"/etc/plain":    "/etc /etc/plain",
		"/etc/relative": "/etc /etc/relative / /run /run/stub",
		"/etc/absolute": "/etc /etc/absolute /var /var/run /run /run/stub",
	} {
		if got := walk(root, file); !slices.Equal(got, strings.Fields(want)) {
			t.Errorf("%s: got %q, want %s", file, got, want)
		}
	}
	if got := walk(root, "/etc/loop"); len(got) != maxSteps {
		t.Errorf("a loop took %d steps, want %d", len(got), maxSteps)
	}
}
