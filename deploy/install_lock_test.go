//go:build linux

package deploy_test

import (
	"bufio"
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/heddle-net/heddle/internal/testenv"
)

// packageManager is a real one, with its database in the directory $HOME.
type packageManager struct {
	program, flags string
	file           string
	build          string // creates the database, and a package that installs $HOME/installed
}

var (
	dpkg = packageManager{program: "dpkg", flags: `--log=/dev/null`, file: "heddle_1_linux_amd64.deb", build: `
		mkdir -p db/updates db/info tree/DEBIAN "tree$HOME"; touch db/status "tree$HOME/installed"; chmod 755 tree/DEBIAN
		printf 'Package: heddle\nVersion: 1\nArchitecture: all\nMaintainer: heddle\nDescription: test\n' >tree/DEBIAN/control
		dpkg-deb -Znone -b tree "$1"`}
	rpm = packageManager{program: "rpm", flags: `--dbpath "$HOME/db"`, file: "heddle_1_linux_amd64.rpm", build: `
		mkdir -p db "tree$HOME"; touch "tree$HOME/installed"
		printf 'Name: heddle\nVersion: 1\nRelease: 1\nSummary: test\nLicense: none\nBuildArch: noarch\n%%description\n%%files\n%s\n' "$HOME/installed" >spec
		rpmbuild --dbpath "$HOME/db" -bb --buildroot "$HOME/tree" spec; mv rpmbuild/RPMS/noarch/*.rpm "$1"`}
)

// newLockedEnv returns a host on which this process holds a package manager's lock, until it closes the file.
func newLockedEnv(t *testing.T, manager packageManager, lockName string) (s *installEnv, home string, lock *os.File) {
	testenv.NeedRoot(t)
	testenv.NeedTools(t, manager.program)
	s, home = newInstallEnv(t), t.TempDir()
	s.env = []string{"HOME=" + home, "DPKG_ADMINDIR=" + home + "/db"}
	writeFile(t, filepath.Join(s.path, manager.program),
		fmt.Sprintf("#!/bin/sh\nPATH=/usr/sbin:/usr/bin:/sbin:/bin\nexec %s %s \"$@\"\n", manager.program, manager.flags), 0o755)
	writeFile(t, filepath.Join(s.path, "sleep"), "#!/bin/sh\nread -r _\nexit 0\n", 0o755) // returns when the input ends

	file := filepath.Join(s.release, manager.file)
	build := exec.Command("sh", "-ec", manager.build, "sh", file)
	build.Dir, build.Env = home, append(os.Environ(), s.env...)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("failed to build the package: %v\n%s", err, out)
	}
	content, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(s.release, "SHA256SUMS"), fmt.Sprintf("%x  %s\n", sha256.Sum256(content), manager.file), 0o644)

	if lock, err = os.Create(filepath.Join(home, "db", lockName)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { lock.Close() })
	if err := syscall.FcntlFlock(lock.Fd(), syscall.F_SETLK, &syscall.Flock_t{Type: syscall.F_WRLCK}); err != nil {
		t.Fatal(err)
	}
	return s, home, lock
}

func thisProcess() string {
	return fmt.Sprintf("%.15s (process %d)", filepath.Base(os.Args[0]), os.Getpid())
}

//heddle:tier ci
func TestInstallerWaitsForTheLock(t *testing.T) {
	for lockName, manager := range map[string]packageManager{"lock-frontend": dpkg, "lock": dpkg, ".rpm.lock": rpm} {
		t.Run(manager.program+" "+lockName, func(t *testing.T) {
			s, home, lock := newLockedEnv(t, manager, lockName)
			cmd := s.command([]string{"/bin/sh"}, s.release)
			asleep, _ := cmd.StdinPipe()
			stderr, _ := cmd.StderrPipe()
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}

			output := ""
			for lines := bufio.NewScanner(stderr); lines.Scan(); {
				output += lines.Text() + "\n"
				if strings.Contains(lines.Text(), "waiting") {
					lock.Close()
					asleep.Close()
				}
			}
			if err := cmd.Wait(); err != nil || !strings.Contains(output, "waiting up to 10 minutes for "+thisProcess()) {
				t.Errorf("got %v, want success after a wait for this process; output:\n%s", err, output)
			}
			if _, err := os.Stat(home + "/installed"); err != nil {
				t.Error(err)
			}
		})
	}
}

//heddle:tier ci
func TestInstallerStopsWaiting(t *testing.T) {
	s, home, lock := newLockedEnv(t, dpkg, "lock-frontend")
	output, commands, ok := s.install([]string{"/bin/sh"}, s.release)
	gaveUp := strings.Contains(output, thisProcess()+" still holds") && strings.Count(output, "waiting") == 1
	if ok || !gaveUp || strings.Contains(commands, "heddle") {
		t.Errorf("with a lock that stays: output:\n%s\ncommands:\n%s", output, commands)
	}

	lock.Close()
	writeFile(t, home+"/db/status", "damaged", 0o644)
	output, _, ok = s.install([]string{"/bin/sh"}, s.release)
	if ok || strings.Contains(output, "waiting") || !strings.Contains(output, "dpkg: error: parsing file") {
		t.Errorf("another failure must be shown at once; output:\n%s", output)
	}
}
