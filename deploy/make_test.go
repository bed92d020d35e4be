//go:build linux

package deploy_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

func TestInstallBuildsMissingOrStaleBinary(t *testing.T) {
	tree, root := t.TempDir(), t.TempDir()
	for _, name := range []string{"Makefile", "deploy"} {
		path, err := filepath.Abs("../" + name)
		if err == nil {
			err = os.Symlink(path, filepath.Join(tree, name))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	// The fake compiler copies the source to its output.
	writeFile(t, tree+"/go", "#!/bin/sh\nwhile [ \"$1\" != -o ]; do shift; done\ninstall -D main.go \"$2\"\n", 0o755)
	for _, source := range []string{"# fresh clone\n", "# after git pull\n"} {
		writeFile(t, tree+"/main.go", source, 0o644)
		if out, err := exec.Command("make", "-C", tree, "install", "GO=./go", "DESTDIR="+root, "PREFIX=").CombinedOutput(); err != nil {
			t.Fatalf("make install: %v\n%s", err, out)
		}
		for _, file := range []string{"/bin/heddle", "/libexec/heddle/heddle"} {
			if got, err := os.ReadFile(root + file); string(got) != source {
				t.Errorf("%s contains %q (%v), want %q", file, got, err, source)
			}
		}
		if err := os.Chtimes(tree+"/bin/heddle", time.Time{}, time.Now().Add(-time.Hour)); err != nil {
			t.Fatal(err)
		}
	}
}
