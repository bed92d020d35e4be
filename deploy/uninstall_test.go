package deploy_test

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
)

// `make uninstall` keeps the configuration and any files that a package also owns.
func TestUninstall(t *testing.T) {
	root, program := t.TempDir(), filepath.Join(t.TempDir(), "heddle")
	writeFile(t, program, "#!/bin/sh\n", 0o755)
	writeFile(t, program+"-client", "#!/bin/sh\n", 0o755)
	run := func(target string) {
		t.Helper()
		cmd := exec.Command("make", "-C", "..", target, "PROGRAM="+program, "DESTDIR="+root, "PREFIX=/opt/heddle")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("make %s: %v\n%s", target, err, out)
		}
	}
	left := func() (files []string) {
		err := fs.WalkDir(os.DirFS(root), ".", func(path string, d fs.DirEntry, err error) error {
			if err == nil && (!d.IsDir() || d.Name() == "heddle") {
				files = append(files, path)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
		return files
	}
	run("install")
	packaged := filepath.Join(root, "usr/bin/heddle")
	if err := os.MkdirAll(filepath.Dir(packaged), 0o755); err != nil {
		t.Fatal(err)
	}
	writeFile(t, packaged, "", 0o755)
	run("uninstall")
	want := []string{
		"etc/fail2ban/action.d/heddle.py", "etc/heddle", "etc/heddle/heddle.toml", "etc/ufw/applications.d/heddle", "opt/heddle", "usr/bin/heddle",
		"usr/lib/NetworkManager/conf.d/heddle.conf", "usr/lib/firewalld/services/heddle-devices.xml",
		"usr/lib/firewalld/services/heddle-nodes.xml", "usr/lib/firewalld/services/heddle.xml",
	}
	if got := left(); !slices.Equal(got, want) {
		t.Errorf("with a package installed, remaining files = %q, want %q", got, want)
	}
	if err := os.Remove(packaged); err != nil {
		t.Fatal(err)
	}
	run("uninstall")
	want = []string{"etc/heddle", "etc/heddle/heddle.toml", "opt/heddle"}
	if got := left(); !slices.Equal(got, want) {
		t.Errorf("remaining files = %q, want %q", got, want)
	}
}
