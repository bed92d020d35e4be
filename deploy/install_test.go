// Package deploy_test tests `make install`, the installer, the package scripts and the Prometheus
// files.
package deploy_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// portableInstall refuses the options of install that differ between GNU and macOS, where `make cluster` runs it too.
const portableInstall = `#!/bin/sh
for word; do case $word in -d | -m) ;; -*) echo "install: $word is not portable" >&2; exit 64 ;; esac; done
PATH=${PATH#*:}
exec install "$@"
`

// Root often has no Go in its PATH, so an existing binary is installed without a rebuild.
func TestInstallUsesExistingBinary(t *testing.T) {
	tree, root := t.TempDir(), t.TempDir()
	if err := os.CopyFS(filepath.Join(tree, "deploy"), os.DirFS(".")); err != nil {
		t.Fatal(err)
	}
	makefile, err := os.ReadFile("../Makefile")
	if err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(tree, "Makefile"), string(makefile), 0o644)
	tools := t.TempDir()
	writeFile(t, filepath.Join(tools, "install"), portableInstall, 0o755)
	t.Setenv("PATH", tools+":"+os.Getenv("PATH"))
	install := func() (string, error) {
		cmd := exec.Command("make", "-C", tree, "install", "GO=no-such-go", "DESTDIR="+root, "PREFIX=/opt/heddle")
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	if out, err := install(); err == nil || !strings.Contains(out, "make build") {
		t.Errorf("make install without a binary: error %v, output:\n%s", err, out)
	}
	if left, _ := os.ReadDir(root); len(left) > 0 {
		t.Errorf("make install without a binary left %v", left)
	}

	program := "#!/bin/sh\necho heddle v1.2.3\n"
	if err := os.Mkdir(filepath.Join(tree, "bin"), 0o755); err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(tree, "bin/heddle"), program, 0o755)
	if out, err := install(); err != nil || !strings.Contains(out, "Installed heddle v1.2.3.") {
		t.Fatalf("make install: %v\n%s", err, out)
	}
	for file, part := range map[string]string{
		"opt/heddle/bin/heddle":                                "v1.2.3",
		"opt/heddle/lib/systemd/system/heddle.service":         "ExecStart=/opt/heddle/bin/heddle daemon",
		"opt/heddle/lib/systemd/system/heddle-attach@.service": "ExecStart=/opt/heddle/bin/heddle attach",
		"opt/heddle/lib/systemd/system/heddle-backup.service":  "ExecStart=/opt/heddle/bin/heddle backup --keep",
		"opt/heddle/lib/systemd/system/heddle-backup.timer":    "OnCalendar=",
		"opt/heddle/share/heddle/attached.conf":                "NetworkNamespacePath",
		"opt/heddle/share/heddle/heddle.rules.yml":             "HeddleNoLeader",
		"opt/heddle/share/heddle/grafana.json":                 "heddle_endpoints",
		"opt/heddle/lib/sysctl.d/00-heddle.conf":               "gc_thresh3",
		"usr/lib/firewalld/services/heddle.xml":                "<service>",
		"usr/lib/firewalld/services/heddle-nodes.xml":          "4789",
		"usr/lib/firewalld/services/heddle-devices.xml":        "5382",
		"etc/ufw/applications.d/heddle":                        "[heddle]",
		"etc/fail2ban/action.d/heddle.py":                      "class Action",
		"etc/heddle/heddle.toml":                               "data-dir",
	} {
		if b, err := os.ReadFile(filepath.Join(root, file)); err != nil || !strings.Contains(string(b), part) {
			t.Errorf("%s lacks %q: %v", file, part, err)
		}
	}

	writeFile(t, filepath.Join(tools, "uname"), "#!/bin/sh\necho Darwin\n", 0o755)
	for destination, wantsUnits := range map[string]bool{"": false, root: true} {
		out, err := exec.Command("make", "-n", "-C", tree, "install", "GO=no-such-go", "DESTDIR="+destination).CombinedOutput()
		if err != nil || !strings.Contains(string(out), "/usr/local/bin/heddle") || strings.Contains(string(out), "systemd") != wantsUnits {
			t.Errorf("on macOS with DESTDIR=%s: %v\n%s", destination, err, out)
		}
	}
}

func writeFile(t *testing.T, file, text string, mode os.FileMode) {
	t.Helper()
	if err := os.WriteFile(file, []byte(text), mode); err != nil {
		t.Fatal(err)
	}
}
