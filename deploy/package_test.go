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

// answers is what the programs of a host do: they note how they are called. Of heddle the daemon runs until
// it is ended, and answers while it does.
const answers = `#!/bin/sh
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
	[ -z "$HEDDLE_HOST" ] && [ -n "$HEDDLE_SOCKET" ] || exit 1 # else another host may be asked
	[ ! -e /answers ] || cat /answers ;;
"systemctl -q") [ ! -e /inactive ] ;;
"deb-systemd-invoke start") [ ! -e /broken ] ;;
esac
`

// host is a root directory with busybox and what a distribution has beside it.
func host(t *testing.T, programs ...string) string {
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
	write(t, filepath.Join(root, "bin/busybox"), string(b), 0o755)
	write(t, filepath.Join(root, "dev/null"), "", 0o666)
	for _, p := range []string{"sh", "cat", "cp", "echo", "kill", "ln", "readlink", "rm", "sleep", "touch"} {
		if err := os.Symlink("busybox", filepath.Join(root, "bin", p)); err != nil {
			t.Fatal(err)
		}
	}
	for _, p := range append(programs, "heddle", "../libexec/heddle/heddle") {
		write(t, filepath.Join(root, "usr/bin", p), answers, 0o755)
	}
	if err := os.CopyFS(filepath.Join(root, "package"), os.DirFS("package")); err != nil {
		t.Fatal(err)
	}
	return root
}

// runScript runs one of a package's scripts, and returns what it said, and what it asked of the host.
func runScript(t *testing.T, root, line, kernel string) (says, done string, ok bool) {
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

func TestScriptsOfPackages(t *testing.T) {
	debian := []string{"systemctl", "deb-systemd-helper", "deb-systemd-invoke"}
	for line, tc := range map[string]struct {
		programs []string
		says     string
		done     string
		never    string // done
	}{
		"postinstall configure":       {debian, "heddle init", "deb-systemd-invoke start heddle.service", "disable"},
		"postinstall configure 0.1.0": {debian, "", "systemctl try-restart heddle.service", "invoke start"},
		"postinstall 1":               {[]string{"systemctl"}, "systemctl enable --now heddle", "daemon-reload", "enable"},
		"postinstall 2":               {[]string{"systemctl"}, "", "systemctl try-restart heddle.service", "enable"},
		"preremove remove":            {debian, "apt-get purge heddle", "systemctl disable --now heddle.service", "leave"},
		"preremove 0":                 {[]string{"systemctl"}, "heddle node rm", "systemctl disable --now heddle.service", "leave"},
		"preremove upgrade 0.2.0":     {debian, "", "", "disable"},
		"preremove 1":                 {[]string{"systemctl"}, "", "", "disable"},
		"postremove remove":           {debian, "", "daemon-reload", "heddle"},
	} {
		t.Run(line, func(t *testing.T) {
			says, done, ok := runScript(t, host(t, tc.programs...), line, "")
			if !ok || !strings.Contains(says, tc.says) || !strings.Contains(done, tc.done) || strings.Contains(done, tc.never) {
				t.Errorf("it says\n%s\nand does\n%s", says, done)
			}
			if tc.says == "" && says != "" {
				t.Errorf("it says\n%s", says)
			}
		})
	}
}

// What else of heddle is on the host, or keeps the daemon from running, gets one sentence, and the package is
// installed whole.
func TestAPackageMeetsAnotherHeddle(t *testing.T) {
	const byHand = "usr/local/lib/systemd/system/heddle.service"
	for name, tc := range map[string]struct {
		files []string // that are there
		line  string
		says  string
		never string // done
	}{
		"a daemon built by hand":           {[]string{byHand, "usr/local/bin/heddle"}, "postinstall configure", "make uninstall", "start"},
		"the same at an upgrade":           {[]string{byHand, "usr/local/bin/heddle"}, "postinstall configure 0.1.0", "make uninstall", "start"},
		"a program before it in the path":  {[]string{"usr/local/bin/heddle"}, "postinstall configure 0.1.0", "remove it: sudo rm /usr/local/bin/heddle", "make"},
		"a daemon that somebody has typed": {[]string{"inactive"}, "postinstall configure", "systemd did not start", "invoke"},
		"a daemon that does not start":     {[]string{"broken"}, "postinstall configure", "journalctl -u heddle", "disable"},
		"what a removal has kept":          {[]string{"var/lib/heddle/program"}, "postinstall configure 0.1.0", "heddle runs", "try-restart"},
	} {
		t.Run(name, func(t *testing.T) {
			root := host(t, "systemctl", "deb-systemd-helper", "deb-systemd-invoke")
			for _, f := range tc.files {
				f = filepath.Join(root, f)
				if err := os.MkdirAll(filepath.Dir(f), 0o755); err != nil {
					t.Fatal(err)
				}
				write(t, f, "#!/bin/sh\n", 0o755)
			}
			says, done, ok := runScript(t, root, tc.line, "")
			if !ok || !strings.Contains(says, tc.says) || strings.Count(says, "\n") != 1 || strings.Contains(done, tc.never) {
				t.Errorf("it says\n%s\nand does\n%s", says, done)
			}
		})
	}
}

// The limits are plain files in the test's root directory.
func TestPackageRaisesOnlyDefaultNeighborLimits(t *testing.T) {
	root := host(t, "systemctl")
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
		write(t, file, limit.before, 0o644)
	}
	if says, _, ok := runScript(t, root, "postinstall 1", ""); !ok {
		t.Fatal(says)
	}
	for name, limit := range limits {
		if got, err := os.ReadFile(filepath.Join(root, "proc/sys/net", name)); string(got) != limit.after {
			t.Errorf("%s is %q (%v), want %q", name, got, err, limit.after)
		}
	}
}

func TestAPackageRefusesAReadOnlySystem(t *testing.T) {
	root := host(t)
	usr := filepath.Join(root, "usr")
	for _, flags := range []uintptr{syscall.MS_BIND, syscall.MS_BIND | syscall.MS_REMOUNT | syscall.MS_RDONLY} {
		if err := syscall.Mount(usr, usr, "", flags, ""); err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() { _ = syscall.Unmount(usr, syscall.MNT_DETACH) })
	if says, _, ok := runScript(t, root, "preinstall install", "6.1.0"); ok || !strings.Contains(says, "/usr is read-only") {
		t.Errorf("it ends with %v and says\n%s", ok, says)
	}
}

// A manager can't go back to a build that does not read what the managers have written since.
func TestAPackageRefusesToGoBackTooFar(t *testing.T) {
	script, err := os.ReadFile("package/preinstall.sh")
	if err != nil {
		t.Fatal(err)
	}
	if reads := fmt.Sprintf("\nreads=%d ", overlay.Level); !strings.Contains(string(script), reads) {
		t.Errorf("package/preinstall.sh must say what this build reads:%s", reads)
	}
	root := host(t)
	for level, want := range map[string]bool{"": true, "1": true, fmt.Sprint(overlay.Level): true, fmt.Sprint(overlay.Level + 1): false} {
		write(t, filepath.Join(root, "answers"), level, 0o644)
		says, _, ok := runScript(t, root, "preinstall upgrade 9.0.0", "6.1.0")
		if ok != want || !ok && !strings.Contains(says, "feature level "+level) {
			t.Errorf("level %q: %v, %s", level, ok, says)
		}
	}
}

func TestAPurgeLeavesNothing(t *testing.T) {
	root := host(t, "systemctl", "deb-systemd-helper")
	if says, _, ok := runScript(t, root, "preremove remove", ""); !ok {
		t.Fatal(says)
	}
	says, done, ok := runScript(t, root, "postremove purge", "")
	if !ok {
		t.Fatal(says)
	}
	at := 0
	for _, step := range []string{
		"program daemon", "program detach --grace 0s web", "program detach --grace 0s db",
		"program leave --force", "program network prune --force",
	} {
		i := strings.Index(done[at:], step+"\n")
		if i < 0 {
			t.Fatalf("%q is missing, or not in its place:\n%s", step, done)
		}
		at += i
	}
	for _, dir := range []string{"var/lib/heddle", "etc/heddle"} {
		if _, err := os.Stat(filepath.Join(root, dir)); err == nil {
			t.Errorf("/%s is left", dir)
		}
	}
}

func TestAPackageRefusesAnOldKernel(t *testing.T) {
	root := host(t)
	for kernel, want := range map[string]bool{
		"4.19.0-27-amd64": false, "5.9.16": false, "5.10.0-33-amd64": true, "6.1.0-28-amd64": true, "7.0": true, "6.12-rc1": true,
	} {
		says, _, ok := runScript(t, root, "preinstall install", kernel)
		if ok != want || !ok && !strings.Contains(says, kernel) {
			t.Errorf("%s: %v, %s", kernel, ok, says)
		}
	}
}
