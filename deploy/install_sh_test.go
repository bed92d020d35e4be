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

// installEnv is a fake host with stub package managers and a release directory.
type installEnv struct {
	t        *testing.T
	path     string // directory of the stubs
	release  string
	commands string // log of the stubs' invocations
	env      []string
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

func newInstallEnv(t *testing.T, programs ...string) *installEnv {
	testenv.NeedTools(t, "curl")
	dir := t.TempDir()
	s := &installEnv{t: t, path: filepath.Join(dir, "bin"), release: filepath.Join(dir, "release"), commands: filepath.Join(dir, "done")}
	for _, d := range []string{s.path, s.release} {
		if err := os.Mkdir(d, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for _, p := range append(programs, "id", "uname", "heddle", "systemctl", "rc-service", "rc-update") {
		writeFile(t, filepath.Join(s.path, p), stubScript, 0o755)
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
		writeFile(t, filepath.Join(s.release, name), "package "+end, 0o644)
		sums += fmt.Sprintf("%x  %s\n", sha256.Sum256([]byte("package "+end)), name)
	}
	writeFile(t, filepath.Join(s.release, "SHA256SUMS"), sums, 0o644)
	return s
}

func (s *installEnv) command(shell []string, from string, args ...string) *exec.Cmd {
	cmd := exec.Command(shell[0], append(append(shell[1:], "install.sh"), args...)...)
	cmd.Env = append([]string{"PATH=" + s.path, "DONE=" + s.commands, "HEDDLE_RELEASES=" + from}, s.env...)
	return cmd
}

// install runs the script and returns its output and the commands that it ran.
func (s *installEnv) install(shell []string, from string, args ...string) (output, commands string, ok bool) {
	s.t.Helper()
	_ = os.Remove(s.commands)
	out, err := s.command(shell, from, args...).CombinedOutput()
	b, _ := os.ReadFile(s.commands)
	return string(out), string(b), err == nil
}

func TestInstaller(t *testing.T) {
	testenv.NeedRoot(t) // a static busybox runs its own id applet instead of the fake
	testenv.NeedTools(t, "/bin/bash", "/bin/busybox")
	deb, dash := newInstallEnv(t, "dpkg"), []string{"/bin/sh"}
	served := httptest.NewServer(http.FileServer(http.Dir(deb.release)))
	defer served.Close()
	for _, from := range []string{deb.release, served.URL} {
		output, commands, ok := deb.install(dash, from)
		if !ok || !strings.Contains(commands, "dpkg --force-confold -i ./heddle_1.2.3_linux_amd64.deb") || !strings.Contains(output, "heddle init") {
			t.Errorf("from %s: output:\n%s\ncommands:\n%s", from, output, commands)
		}
	}
	for _, line := range []string{"heddle join 10.0.0.1 --token T", "sudo heddle join 10.0.0.1 --token T", "join 10.0.0.1 --token T"} {
		if output, commands, ok := deb.install(dash, deb.release, strings.Fields(line)...); !ok || !strings.Contains(commands, "heddle join 10.0.0.1 --token T\n") {
			t.Errorf("%s: output:\n%s\ncommands:\n%s", line, output, commands)
		}
	}
	deb.env = []string{"MEMBER=true"}
	if output, commands, ok := deb.install(dash, deb.release); !ok || strings.Contains(output, "heddle init") || !strings.Contains(output, "as before") {
		t.Errorf("upgrade of a member: output:\n%s\ncommands:\n%s", output, commands)
	}
	if output, commands, ok := deb.install(dash, deb.release, "join", "10.0.0.1"); !ok || strings.Contains(commands, "heddle join") || !strings.Contains(output, "already") {
		t.Errorf("join on a member: output:\n%s\ncommands:\n%s", output, commands)
	}
	for manager, tc := range map[string]struct {
		want  string
		shell []string // the distribution's shell
	}{
		"rpm": {"rpm -U --nosignature --replacepkgs --oldpackage ./heddle_1.2.3_linux_amd64.rpm", []string{"/bin/bash", "--posix"}},
		"apk": {"apk add --allow-untrusted ./heddle_1.2.3_linux_amd64.apk", []string{"/bin/busybox", "sh"}},
	} {
		s := newInstallEnv(t, manager)
		if output, commands, ok := s.install(tc.shell, s.release); !ok || !strings.Contains(commands, tc.want) {
			t.Errorf("%s: output:\n%s\ncommands:\n%s", manager, output, commands)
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
		setup func(*installEnv)
		from  string
		args  []string
		want  string
	}{
		"checksum mismatch": {setup: func(s *installEnv) {
			writeFile(t, filepath.Join(s.release, "heddle_1.2.3_linux_amd64.deb"), "other", 0o644)
		}, want: "SHA256SUMS"},
		"truncated download":        {from: short.URL, want: "failed to download"},
		"missing release":           {from: "/nowhere", want: "not found"},
		"not root":                  {setup: func(s *installEnv) { s.env = []string{"USERID=1000"} }, want: "sudo"},
		"a 32-bit machine":          {setup: func(s *installEnv) { s.env = []string{"MACHINE=armv7l"} }, want: "no package for armv7l"},
		"unsupported distribution":  {setup: func(s *installEnv) { _ = os.Remove(filepath.Join(s.path, "dpkg")) }, want: "no supported package manager"},
		"invalid join arguments":    {args: []string{"10.0.0.1", "--token", "T"}, want: "not a join command"},
		"no package in the release": {setup: func(s *installEnv) { writeFile(t, filepath.Join(s.release, "SHA256SUMS"), "", 0o644) }, want: "has no package"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newInstallEnv(t, "dpkg")
			if tc.setup != nil {
				tc.setup(s)
			}
			if tc.from == "" {
				tc.from = s.release
			}
			output, commands, ok := s.install([]string{"/bin/sh"}, tc.from, tc.args...)
			if ok || !strings.Contains(output, tc.want) {
				t.Errorf("unexpected result; output:\n%s", output)
			}
			if strings.Contains(commands, "dpkg -") || strings.Contains(commands, "systemctl") {
				t.Errorf("unexpected commands:\n%s", commands)
			}
		})
	}
}
