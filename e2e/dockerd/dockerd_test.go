//go:build linux

package dockerd_test

import (
	"os"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

func TestMain(m *testing.M) {
	lab.Main()
	os.Exit(m.Run())
}

//heddle:tier ci
func TestContainersSurviveDockerdCrash(t *testing.T) {
	testenv.NeedRoot(t)
	if err := dockerd.Missing(); err != nil {
		t.Skip(err)
	}
	l, err := lab.New(t.Context(), t.Name(), lab.Config{})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	e := dockerd.New(l.Host(1), "--live-restore")
	defer func() {
		if err := e.Close(); err != nil {
			t.Error(err)
		}
	}()
	if err := e.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	ok := func(args ...string) string {
		t.Helper()
		out, err := e.Do(t.Context(), args...)
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	if err := e.ImportBusybox(t.Context()); err != nil {
		t.Fatal(err)
	}
	ok("run", "-d", "--name", "c1", "--network", "none", dockerd.Busybox, "sleep", "1000")
	before, err := e.Container(t.Context(), "c1")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(e.NetNS(before)); err != nil {
		t.Error(err)
	}
	if err := e.Kill(); err != nil {
		t.Fatal(err)
	}
	if err := e.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	after, err := e.Container(t.Context(), "c1")
	if err != nil || after.State != before.State {
		t.Errorf("after a crash of dockerd the container is %+v, %v; want %+v", after.State, err, before.State)
	}
	if got := ok("exec", "c1", "echo", "hello"); got != "hello" {
		t.Errorf("exec printed %q", got)
	}

	if err := e.Halt(t.Context()); err != nil {
		t.Fatal(err)
	}
	const commandLines = `cat /proc/[0-9]*/cmdline 2>/dev/null | tr '\0' ' '`
	left, err := l.Host(1).Output(t.Context(), "sh", "-c", commandLines)
	if err != nil || strings.Contains(left, "containerd") {
		t.Errorf("containerd or a shim survived the power failure: %q, %v", left, err)
	}
}
