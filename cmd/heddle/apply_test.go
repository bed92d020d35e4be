package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestApplyReadsDirectories(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"a.toml":      "[[network]]\nname = 'one'\n[[policy]]\nnetwork = 'one'\nfile = 'policy.toml'\n",
		"B.TOML":      "[[network]]\nname = 'two'\n",
		"policy.toml": "mode = 'audit'\n",
		"._a.toml":    "\x00\x05\x16\x07",
		"a.toml~":     "[[network]]\nname = 'backup'\n",
		"README.md":   "# Our cluster\nText.\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	d := startFake(t)
	code, stdout, stderr := d.exec(t.Context(), "", nil, "apply", "--dry-run", dir, filepath.Join(dir, "a.toml"))
	want := "create network one\ncreate policy of network one\n  + mode audit\ncreate network two\nChanges to apply: 3 (dry run)\n"
	if code != exitDrift || stdout != want || stderr != "" {
		t.Errorf("got exit code %d, output %q and errors %q; want %d and %q", code, stdout, stderr, exitDrift, want)
	}
	if sent := d.takeRequests(); slices.ContainsFunc(sent, func(r string) bool { return !strings.HasPrefix(r, "GET ") }) {
		t.Errorf("the dry run sent %q", sent)
	}
}
