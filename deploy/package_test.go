//go:build linux

package deploy_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/heddle-net/heddle/internal/testenv"
	"github.com/heddle-net/heddle/overlay"
)

// hostStub stands in for the host's programs and logs each invocation. The fake daemon runs until
// it is killed, and status succeeds while it runs.
const hostStub = `#!/bin/sh
me=${0##*/}
echo "$me $*" >> /done
case "$me $1" in
"program daemon") echo $$ > /running; exec sleep 60 ;;
"program leave") touch /left ;;
"program status")
	[ -e /running ] && kill -0 "$(cat /running)" 2>/dev/null || exit 1
	case "$3" in
	*Endpoints*) echo "web db " ;;
	*Member*) if [ -e /left ]; then echo false; else echo true; fi ;;
	esac ;;
"heddle status")
	[ -z "$HEDDLE_HOST" ] && [ -n "$HEDDLE_SOCKET" ] || exit 1 # otherwise a remote context could be used
	[ ! -e /answers ] || cat /answers ;;
"systemctl -q") [ ! -e /inactive ] ;;
"deb-systemd-invoke start") [ ! -e /broken ] ;;
esac
`

// newChroot returns a root directory with busybox and stubs for the given programs.
func newChroot(t *testing.T, programs ...string) string {
	t.Helper()
	testenv.NeedRoot(t)
	testenv.NeedTools(t, "busybox")
	busybox, err := exec.LookPath("busybox")
	if err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile(busybox)
	if err != nil {
		t.Fatal(err)
	}
	root := t.TempDir()
	for _, dir := range []string{"bin", "usr/bin", "usr/libexec/heddle", "dev", "run/systemd/system", "var/lib/heddle", "etc/heddle", "package"} {
		if err := os.MkdirAll(filepath.Join(root, dir), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	writeFile(t, filepath.Join(root, "bin/busybox"), string(b), 0o755)
	writeFile(t, filepath.Join(root, "dev/null"), "", 0o666)
	for _, p := range []string{"sh", "cat", "cp", "echo", "kill", "ln", "readlink", "rm", "sleep", "touch"} {
		if err := os.Symlink("busybox", filepath.Join(root, "bin", p)); err != nil {
			t.Fatal(err)
		}
	}
	for _, p := range append(programs, "heddle", "../libexec/heddle/heddle") {
		writeFile(t, filepath.Join(root, "usr/bin", p), hostStub, 0o755)
	}
	if err := os.CopyFS(filepath.Join(root, "package"), os.DirFS("package")); err != nil {
		t.Fatal(err)
	}
	return root
}

// runScript runs a package script in a chroot, and returns its output and the commands that it ran.
func runScript(t *testing.T, root, line, kernel string) (output, commands string, ok bool) {
	t.Helper()
	_ = os.Remove(filepath.Join(root, "done"))
	script, args, _ := strings.Cut(line, " ")
	cmd := exec.Command("/bin/sh", append([]string{
		"-c", `uname() { echo "$KERNEL"; }; . /package/` + script + ".sh", script,
	}, strings.Fields(args)...)...)
	cmd.Dir = "/"
	cmd.Env = []string{
		"PATH=/usr/local/bin:/usr/bin:/bin", "KERNEL=" + kernel, "HEDDLE_HOST=ssh://elsewhere", "HEDDLE_CONTEXT=elsewhere",
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Chroot: root}
	out, err := cmd.CombinedOutput()
	b, _ := os.ReadFile(filepath.Join(root, "done"))
	return string(out), string(b), err == nil
}

func TestPackageScripts(t *testing.T) {
	debian := []string{"systemctl", "deb-systemd-helper", "deb-systemd-invoke"}
	for line, tc := range map[string]struct {
		programs  []string
		output    string
		commands  string
		forbidden string // a command that must not run
	}{
		"postinstall configure":       {debian, "heddle init", "deb-systemd-invoke start heddle.service", "disable"},
		"postinstall configure 0.1.0": {debian, "", "systemctl try-restart heddle.service", "invoke start"},
		"postinstall 1":               {[]string{"systemctl"}, "systemctl enable --now heddle", "daemon-reload", "enable"},
		"postinstall 2":               {[]string{"systemctl"}, "", "systemctl try-restart heddle.service", "enable"},
		"preremove remove":            {debian, "apt-get purge heddle", "systemctl disable --now heddle.service", "leave"},
		"preremove 0":                 {[]string{"systemctl"}, "heddle node rm", "systemctl disable --now heddle.service", "leave"},
		"preremove 0.1.0-r0":          {[]string{"systemctl"}, "Docker", "heddle docker uninstall --force\nsystemctl disable", "leave"},
		"preremove upgrade 0.2.0":     {debian, "", "", "heddle"},
		"preremove 1":                 {[]string{"systemctl"}, "", "", "disable"},
		"postremove remove":           {debian, "", "daemon-reload", "heddle"},
	} {
		t.Run(line, func(t *testing.T) {
			output, commands, ok := runScript(t, newChroot(t, tc.programs...), line, "")
			if !ok || !strings.Contains(output, tc.output) || !strings.Contains(commands, tc.commands) || strings.Contains(commands, tc.forbidden) {
				t.Errorf("output:\n%s\ncommands:\n%s", output, commands)
			}
			if tc.output == "" && output != "" {
				t.Errorf("unexpected output:\n%s", output)
			}
		})
	}
}

// A conflicting installation or a daemon that fails to start produces a one-line message, and the
// installation still succeeds.
func TestPackageWithConflictingInstall(t *testing.T) {
	const sourceUnit = "usr/local/lib/systemd/system/heddle.service"
	for name, tc := range map[string]struct {
		files     []string // files to create first
		line      string
		output    string
		forbidden string // a command that must not run
	}{
		"source installation":            {[]string{sourceUnit, "usr/local/bin/heddle"}, "postinstall configure", "make uninstall", "start"},
		"source installation on upgrade": {[]string{sourceUnit, "usr/local/bin/heddle"}, "postinstall configure 0.1.0", "make uninstall", "start"},
		"another binary earlier in PATH": {[]string{"usr/local/bin/heddle"}, "postinstall configure 0.1.0", "remove it: sudo rm /usr/local/bin/heddle", "make"},
		"a manually started daemon":      {[]string{"inactive"}, "postinstall configure", "systemd did not start", "invoke"},
		"a daemon that does not start":   {[]string{"broken"}, "postinstall configure", "journalctl -u heddle", "disable"},
		"a reinstall after removal":      {[]string{"var/lib/heddle/program"}, "postinstall configure 0.1.0", "heddle is running", "try-restart"},
	} {
		t.Run(name, func(t *testing.T) {
			root := newChroot(t, "systemctl", "deb-systemd-helper", "deb-systemd-invoke")
			for _, f := range tc.files {
				f = filepath.Join(root, f)
				if err := os.MkdirAll(filepath.Dir(f), 0o755); err != nil {
					t.Fatal(err)
				}
				writeFile(t, f, "#!/bin/sh\n", 0o755)
			}
			output, commands, ok := runScript(t, root, tc.line, "")
			if !ok || !strings.Contains(output, tc.output) || strings.Count(output, "\n") != 1 || strings.Contains(commands, tc.forbidden) {
				t.Errorf("output:\n%s\ncommands:\n%s", output, commands)
			}
		})
	}
}

// The limits are plain files in the test's root directory.
func TestPackageRaisesOnlyDefaultNeighborLimits(t *testing.T) {
	root := newChroot(t, "systemctl")
	limits := map[string]struct{ before, after string }{
		"ipv4/neigh/default/gc_thresh2": {"512\n", "49152\n"},
		"ipv4/neigh/default/gc_thresh3": {"1024\n", "65536\n"},
		"ipv6/neigh/default/gc_thresh2": {"2048\n", "2048\n"},
		"ipv6/neigh/default/gc_thresh3": {"200000\n", "200000\n"},
	}
	for name, limit := range limits {
		file := filepath.Join(root, "proc/sys/net", name)
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			t.Fatal(err)
		}
		writeFile(t, file, limit.before, 0o644)
	}
	if output, _, ok := runScript(t, root, "postinstall 1", ""); !ok {
		t.Fatal(output)
	}
	for name, limit := range limits {
		if got, err := os.ReadFile(filepath.Join(root, "proc/sys/net", name)); string(got) != limit.after {
			t.Errorf("%s is %q (%v), want %q", name, got, err, limit.after)
		}
	}
}

func TestPackageRefusesReadOnlySystem(t *testing.T) {
	root := newChroot(t)
	usr := filepath.Join(root, "usr")
	for _, flags := range []uintptr{syscall.MS_BIND, syscall.MS_BIND | syscall.MS_REMOUNT | syscall.MS_RDONLY} {
		if err := syscall.Mount(usr, usr, "", flags, ""); err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() { _ = syscall.Unmount(usr, syscall.MNT_DETACH) })
	if output, _, ok := runScript(t, root, "preinstall install", "6.1.0"); ok || !strings.Contains(output, "/usr is read-only") {
		t.Errorf("succeeded: %v, output:\n%s", ok, output)
	}
}

// A manager cannot be downgraded to a build that does not support the cluster's feature level.
func TestPackageRefusesUnsupportedDowngrade(t *testing.T) {
	script, err := os.ReadFile("package/preinstall.sh")
	if err != nil {
		t.Fatal(err)
	}
	if reads := fmt.Sprintf("\nreads=%d ", overlay.Level); !strings.Contains(string(script), reads) {
		t.Errorf("package/preinstall.sh must contain this build's feature level:%s", reads)
	}
	root := newChroot(t)
	for level, want := range map[string]bool{"": true, "1": true, fmt.Sprint(overlay.Level): true, fmt.Sprint(overlay.Level + 1): false} {
		writeFile(t, filepath.Join(root, "answers"), level, 0o644)
		output, _, ok := runScript(t, root, "preinstall upgrade 9.0.0", "6.1.0")
		if ok != want || !ok && !strings.Contains(output, "feature level "+level) {
			t.Errorf("level %q: succeeded = %v, want %v; output: %s", level, ok, want, output)
		}
	}
}

func TestPurgeRemovesEverything(t *testing.T) {
	root := newChroot(t, "systemctl", "deb-systemd-helper")
	if output, _, ok := runScript(t, root, "preremove remove", ""); !ok {
		t.Fatal(output)
	}
	output, commands, ok := runScript(t, root, "postremove purge", "")
	if !ok {
		t.Fatal(output)
	}
	at := 0
	for _, step := range []string{
		"program daemon", "program docker uninstall --force", "program detach --grace 0s web", "program detach --grace 0s db",
		"program leave --force", "program network prune --force",
	} {
		i := strings.Index(commands[at:], step+"\n")
		if i < 0 {
			t.Fatalf("%q is missing or out of order:\n%s", step, commands)
		}
		at += i
	}
	for _, dir := range []string{"var/lib/heddle", "etc/heddle"} {
		if _, err := os.Stat(filepath.Join(root, dir)); err == nil {
			t.Errorf("/%s still exists", dir)
		}
	}
}

func TestPackageRefusesOldKernel(t *testing.T) {
	root := newChroot(t)
	for kernel, want := range map[string]bool{
		"4.19.0-27-amd64": false, "5.9.16": false, "5.10.0-33-amd64": true, "6.1.0-28-amd64": true, "7.0": true, "6.12-rc1": true,
	} {
		output, _, ok := runScript(t, root, "preinstall install", kernel)
		if ok != want || !ok && !strings.Contains(output, kernel) {
			t.Errorf("kernel %s: succeeded = %v, want %v; output: %s", kernel, ok, want, output)
		}
	}
}
