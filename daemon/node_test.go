//go:build linux

package daemon

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/internal/testenv"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local/unixhttp"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
	"github.com/heddle-net/heddle/overlay/plugin/engines"
)

// A non-root user with access to the socket must not be able to make root run a command.
func TestHealthCommandRequiresRoot(t *testing.T) {
	testenv.NeedRoot(t)
	dir, err := os.MkdirTemp("", "heddle-caller") // t.TempDir is not accessible to other users
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	path := filepath.Join(dir, "s")
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if err := errors.Join(os.Chmod(dir, 0o755), os.Chmod(path, 0o666)); err != nil {
		t.Fatal(err)
	}
	d := &Daemon{membership: &membership{}}
	if d.engines, err = engines.New(engines.Config{Node: dockerNode{d}, Store: emptyDockerStore{}}); err != nil {
		t.Fatal(err)
	}
	r := overlay.AttachRequest{Name: "web", Network: "net", Health: overlay.Health{Kind: overlay.HealthCmd, Command: "true"}}
	for uid, want := range map[int]string{0: "not in a cluster", 65534: "only root may set a health command"} {
		go dialAs(uid, path)
		c, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		_, err = d.Attach(unixhttp.WithCaller(t.Context(), c), r)
		c.Close()
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("user %d: %v, want %q", uid, err, want)
		}
	}
}

type emptyDockerStore struct{ docker.Store }

func (emptyDockerStore) LoadDocker() (docker.State, error) { return docker.State{}, nil }

// dialAs connects as the given user, on a thread that exits with the goroutine.
func dialAs(uid int, path string) {
	runtime.LockOSThread()
	_, _, _ = unix.RawSyscall(unix.SYS_SETRESUID, uintptr(uid), uintptr(uid), uintptr(uid))
	if c, err := net.Dial("unix", path); err == nil {
		_, _ = c.Read(make([]byte, 1))
		c.Close()
	}
}
