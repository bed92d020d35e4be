package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The scan gets exactly the shipped bytes from each kind of file, and leaves out no platform.
func TestShippedBinaries(t *testing.T) {
	tree, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	stub := buildStub(t)
	want, _ := os.ReadFile(stub)
	r := buildRelease(t, tree, stub)

	for _, tc := range []struct{ files, problem string }{
		{files: "*"},
		{files: "*.deb"},
		{files: "*.tar.gz"},
		{files: "*.zip"},
		{files: "*.zip *.rpm", problem: "no deb or archive with a binary for linux_amd64"},
		{files: "SHA256SUMS", problem: "no release files"},
	} {
		dir := t.TempDir()
		if err := runCommand(nil, "sh", "-ec", `cd "$0"; cp `+tc.files+` "$1"`, r.out, dir); err != nil {
			t.Fatal(err)
		}
		got, err := shippedBinaries(dir)
		if tc.problem != "" {
			if err == nil || !strings.Contains(err.Error(), tc.problem) {
				t.Errorf("%s: got error %v, want %q", tc.files, err, tc.problem)
			}
		} else if err != nil || len(got) != 1 || string(got[0].text) != string(want) {
			t.Errorf("%s: got %d binaries and error %v, want only the one that was packed", tc.files, len(got), err)
		}
	}

	if err := os.Truncate(r.path("linux", "amd64", "deb"), 100_000); err != nil {
		t.Fatal(err)
	}
	if _, err := shippedBinaries(r.out); err == nil || !strings.Contains(err.Error(), "failed to unpack") {
		t.Errorf("a truncated deb: got error %v", err)
	}
}
