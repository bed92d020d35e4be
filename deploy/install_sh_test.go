//go:build linux

package deploy_test

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/internal/testenv"
)

// site is a fake host with stub package managers and a release directory.
type site struct {
	t       *testing.T
	path    string // directory of the stubs
	release string
	done    string // log of the stubs' invocations
	env     []string
}

// stubScript logs its invocation, and prints canned replies that the environment can override.
const stubScript = `#!/bin/sh
printf '%s %s\n' "$(basename "$0")" "$*" >> "$DONE"
case "$(basename "$0") $1" in
"id -u") echo "${USERID:-0}" ;;
"uname -s") echo Linux ;;
"uname -m") echo "${MACHINE:-x86_64}" ;;
"heddle status") echo "${MEMBER:-false}" ;;
esac
exit 0
`

func newSite(t *testing.T, programs ...string) *site {
	testenv.NeedTools(t, "curl")
	dir := t.TempDir()
	s := &site{t: t, path: filepath.Join(dir, "bin"), release: filepath.Join(dir, "release"), done: filepath.Join(dir, "done")}
	for _, d := range []string{s.path, s.release} {
		if err := os.Mkdir(d, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for _, p := range append(programs, "id", "uname", "heddle", "systemctl", "rc-service", "rc-update") {
		write(t, filepath.Join(s.path, p), stubScript, 0o755)
	}
	for _, p := range []string{"sh", "basename", "getconf", "mktemp", "rm", "grep", "sha256sum", "cp", "curl", "cat"} {
		if real, err := exec.LookPath(p); err == nil {
			if err := os.Symlink(real, filepath.Join(s.path, p)); err != nil {
				t.Fatal(err)
			}
		}
	}
	sums := ""
	for _, end := range []string{"amd64.deb", "arm64.deb", "amd64.rpm", "amd64.apk"} {
		name := "heddle_1.2.3_linux_" + end
		write(t, filepath.Join(s.release, name), "package "+end, 0o644)
		sums += fmt.Sprintf("%x  %s\n", sha256.Sum256([]byte("package "+end)), name)
	}
	write(t, filepath.Join(s.release, "SHA256SUMS"), sums, 0o644)
	return s
}

// install runs the script and returns its output and the commands that it ran.
func (s *site) install(shell []string, from string, args ...string) (output, done string, ok bool) {
	s.t.Helper()
	_ = os.Remove(s.done)
	cmd := exec.Command(shell[0], append(append(shell[1:], "install.sh"), args...)...)
	cmd.Env = append([]string{"PATH=" + s.path, "DONE=" + s.done, "HEDDLE_RELEASES=" + from}, s.env...)
	out, err := cmd.CombinedOutput()
	b, _ := os.ReadFile(s.done)
	return string(out), string(b), err == nil
}

func TestInstaller(t *testing.T) {
	testenv.NeedRoot(t) // a static busybox runs its own id applet instead of the fake
	testenv.NeedTools(t, "/bin/bash", "/bin/busybox")
	deb, dash := newSite(t, "dpkg"), []string{"/bin/sh"}
	served := httptest.NewServer(http.FileServer(http.Dir(deb.release)))
	defer served.Close()
	for _, from := range []string{deb.release, served.URL} {
		output, done, ok := deb.install(dash, from)
		if !ok || !strings.Contains(done, "dpkg --force-confold -i ./heddle_1.2.3_linux_amd64.deb") || !strings.Contains(output, "heddle init") {
			t.Errorf("from %s: output:\n%s\ncommands:\n%s", from, output, done)
		}
	}
	for _, line := range []string{"heddle join 10.0.0.1 --token T", "sudo heddle join 10.0.0.1 --token T", "join 10.0.0.1 --token T"} {
		if output, done, ok := deb.install(dash, deb.release, strings.Fields(line)...); !ok || !strings.Contains(done, "heddle join 10.0.0.1 --token T\n") {
			t.Errorf("%s: output:\n%s\ncommands:\n%s", line, output, done)
		}
	}
	deb.env = []string{"MEMBER=true"}
	if output, done, ok := deb.install(dash, deb.release); !ok || strings.Contains(output, "heddle init") || !strings.Contains(output, "as before") {
		t.Errorf("upgrade of a member: output:\n%s\ncommands:\n%s", output, done)
	}
	if output, done, ok := deb.install(dash, deb.release, "join", "10.0.0.1"); !ok || strings.Contains(done, "heddle join") || !strings.Contains(output, "already") {
		t.Errorf("join on a member: output:\n%s\ncommands:\n%s", output, done)
	}
	for manager, tc := range map[string]struct {
		want  string
		shell []string // the distribution's shell
	}{
		"rpm": {"rpm -U --nosignature --replacepkgs --oldpackage ./heddle_1.2.3_linux_amd64.rpm", []string{"/bin/bash", "--posix"}},
		"apk": {"apk add --allow-untrusted ./heddle_1.2.3_linux_amd64.apk", []string{"/bin/busybox", "sh"}},
	} {
		s := newSite(t, manager)
		if output, done, ok := s.install(tc.shell, s.release); !ok || !strings.Contains(done, tc.want) {
			t.Errorf("%s: output:\n%s\ncommands:\n%s", manager, output, done)
		}
	}
}

func TestInstallerErrors(t *testing.T) {
	short := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "SHA256SUMS") {
			fmt.Fprintln(w, strings.Repeat("0", 64)+"  heddle_1.2.3_linux_amd64.deb")
			return
		}
		w.Header().Set("Content-Length", "1000") // more than is sent
		fmt.Fprint(w, "half")
	}))
	defer short.Close()
	for name, tc := range map[string]struct {
		setup func(*site)
		from  string
		args  []string
		want  string
	}{
		"a wrong sum":                {setup: func(s *site) { write(t, filepath.Join(s.release, "heddle_1.2.3_linux_amd64.deb"), "other", 0o644) }, want: "SHA256SUMS"},
		"a download that is cut off": {from: short.URL, want: "failed to download"},
		"nothing there":              {from: "/nowhere", want: "not found"},
		"no root":                    {setup: func(s *site) { s.env = []string{"USERID=1000"} }, want: "sudo"},
		"a 32-bit machine":           {setup: func(s *site) { s.env = []string{"MACHINE=armv7l"} }, want: "no package for armv7l"},
		"another distribution":       {setup: func(s *site) { _ = os.Remove(filepath.Join(s.path, "dpkg")) }, want: "no supported package manager"},
		"no join line":               {args: []string{"10.0.0.1", "--token", "T"}, want: "not a join command"},
		"no package in the release":  {setup: func(s *site) { write(t, filepath.Join(s.release, "SHA256SUMS"), "", 0o644) }, want: "has no package"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, "dpkg")
			if tc.setup != nil {
				tc.setup(s)
			}
			if tc.from == "" {
				tc.from = s.release
			}
			output, done, ok := s.install([]string{"/bin/sh"}, tc.from, tc.args...)
			if ok || !strings.Contains(output, tc.want) {
				t.Errorf("unexpected result; output:\n%s", output)
			}
			if strings.Contains(done, "dpkg -") || strings.Contains(done, "systemctl") {
				t.Errorf("unexpected commands:\n%s", done)
			}
		})
	}
}
