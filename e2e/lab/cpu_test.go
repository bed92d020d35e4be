//go:build linux

package lab_test

import (
	"context"
	"errors"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// busy is a shell command that uses at least busyTime of CPU time, however loaded the machine is.
const (
	busy     = `while read -r _ _ _ _ _ _ _ _ _ _ _ _ _ user system _ < /proc/self/stat; [ $((user + system)) -lt 30 ]; do :; done`
	busyTime = 300 * time.Millisecond
)

// leaveBusyProcess starts a process that uses busyTime and then stays. Its parent does not wait for it.
func leaveBusyProcess(t *testing.T, h *lab.Host) {
	t.Helper()
	if _, err := h.Start(lab.Command{Args: []string{"sh", "-c", "(" + busy + "; : > /run/done; exec sleep 1000) & exec sleep 1000"}}); err != nil {
		t.Fatal(err)
	}
	err := cluster.Eventually(t.Context(), time.Minute, func(context.Context) error { return os.Remove(h.Path("/run/done")) })
	if err != nil {
		t.Fatal(err)
	}
}

func TestCPUMeterCountsEachProcessOnce(t *testing.T) {
	l := newLab(t, lab.Config{Hosts: 2})
	meter := l.CPUMeter()
	check := func(what string, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		// /proc rounds each process's time down.
		if got := meter.Take(); got < busyTime*2/3 || got >= 2*busyTime {
			t.Errorf("%s: got %v, want about %v", what, got, busyTime)
		}
	}

	meter.Take()
	check("a command that has exited", l.Host(1).Run(t.Context(), "sh", "-c", busy))

	leaveBusyProcess(t, l.Host(1))
	check("a running process", nil)

	leaveBusyProcess(t, l.Host(2))
	powerOn, err := l.PowerOff(l.Host(2))
	check("a host without power", err)

	h, err := powerOn(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	meter.Take()
	leaveBusyProcess(t, h)
	check("a closed lab", l.Close())
}

// tools/testreport reads a package's CPU time in this way.
func TestHostsCountAsChildProcesses(t *testing.T) {
	var before, after unix.Rusage
	l := newLab(t, lab.Config{})
	leaveBusyProcess(t, l.Host(1))

	if err := errors.Join(unix.Getrusage(unix.RUSAGE_CHILDREN, &before), l.Close(), unix.Getrusage(unix.RUSAGE_CHILDREN, &after)); err != nil {
		t.Fatal(err)
	}
	if got := time.Duration(after.Utime.Nano() + after.Stime.Nano() - before.Utime.Nano() - before.Stime.Nano()); got < busyTime {
		t.Errorf("got %v, want at least %v", got, busyTime)
	}
}
