//go:build linux

package resolver

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/heddle-net/heddle/internal/testenv"
)

func mustWrite(t *testing.T, r *resolvFiles, workloads ...string) {
	t.Helper()
	if err := r.write(tableOf(workloads...), nil); err != nil {
		t.Fatal(err)
	}
}

func checkHasNameserver(t *testing.T, path string) {
	t.Helper()
	if b, err := os.ReadFile(path); !strings.Contains(string(b), "\nnameserver 10.1.0.1\n") {
		t.Errorf("%s lacks heddle's name server: %q, %v", path, b, err)
	}
}

func checkAbsent(t *testing.T, path string) {
	t.Helper()
	if _, err := os.Stat(path); !os.IsNotExist(err) {
		t.Errorf("%s was not removed: %v", path, err)
	}
}

// After a crash or a power loss, a workload gets its file, and a detached one leaves nothing behind.
func TestResolvFilesAfterACrash(t *testing.T) {
	for name, damage := range map[string]func(path string) error{
		"empty file":      func(path string) error { return os.Truncate(path, 0) },
		"empty directory": os.Remove,
	} {
		t.Run(name, func(t *testing.T) {
			r := &resolvFiles{dir: t.TempDir()}
			mustWrite(t, r, "web", "detached")
			if err := errors.Join(damage(r.path("web")), damage(r.path("detached"))); err != nil {
				t.Fatal(err)
			}

			mustWrite(t, &resolvFiles{dir: r.dir}, "web")
			checkHasNameserver(t, r.path("web"))
			checkAbsent(t, filepath.Join(r.dir, "detached"))
		})
	}
}

func TestResolvFilesAfterAFullDisk(t *testing.T) {
	dir, makeRoom := testenv.FullDisk(t)
	r := &resolvFiles{dir: dir}
	if err := r.write(tableOf("web", "detached"), nil); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("write on a full disk returned %v, want ENOSPC", err)
	}

	makeRoom()
	mustWrite(t, r, "web")
	checkHasNameserver(t, r.path("web"))
	checkAbsent(t, filepath.Join(dir, "detached"))
}

func TestResolvFileOutlastsRestartOnAFullDisk(t *testing.T) {
	dir, makeRoom := testenv.FullDisk(t)
	makeRoom() // for one file
	r := &resolvFiles{dir: dir}
	mustWrite(t, r, "web")
	if r.write(tableOf(), nil) == nil {
		t.Error("the postponed removal returned no error, so it would not be retried")
	}
	checkHasNameserver(t, r.path("web"))
}

// An empty resolv.conf is a setting too: it selects a name server on the loopback interface.
func TestEmptyForeignFilesAreKept(t *testing.T) {
	r := &resolvFiles{dir: t.TempDir()}
	unused := filepath.Join(r.dir, "unused")
	err := errors.Join(
		os.Mkdir(unused, 0o755),
		os.Mkdir(filepath.Join(r.dir, "web"), 0o755),
		os.WriteFile(r.path("web"), nil, 0o644))
	if err != nil {
		t.Fatal(err)
	}

	mustWrite(t, r, "web")
	mustWrite(t, r)
	if b, err := os.ReadFile(r.path("web")); err != nil || len(b) > 0 {
		t.Errorf("an empty foreign file was changed: %q, %v", b, err)
	}
	if _, err := os.Stat(unused); err != nil {
		t.Errorf("an empty foreign directory was removed: %v", err)
	}
}

// A workload may read its file during an update, and would get no DNS from an empty one.
func TestResolvFileIsNeverEmpty(t *testing.T) {
	r := &resolvFiles{dir: t.TempDir()}
	mustWrite(t, r, "web")

	done := make(chan error, 1)
	go func() {
		var err error
		for i := 0; i < 2000 && err == nil; i++ {
			err = r.write(tableOf("web"), []string{strings.Repeat("a", 1+i%2) + ".example"})
		}
		done <- err
	}()
	for len(done) == 0 && !t.Failed() {
		if b, err := os.ReadFile(r.path("web")); !strings.HasPrefix(string(b), resolvHeader) {
			t.Errorf("read %q, %v during an update", b, err)
		}
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}
