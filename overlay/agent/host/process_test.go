//go:build linux

package host

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"syscall"
	"testing"
)

func TestProcessEnds(t *testing.T) {
	cmd := exec.Command("sleep", "60")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	pid := cmd.Process.Pid
	started, err := Processes{}.Started(pid)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 2)
	go func() { ended <- Processes{}.Ended(ctx, pid, started) }()
	cancel()
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Fatalf("Ended for a running process after cancel = %v, want context.Canceled", err)
	}
	go func() { ended <- Processes{}.Ended(t.Context(), pid, started) }()
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = cmd.Wait()
	if err := <-ended; err != nil {
		t.Fatalf("Ended after the process was killed: %v", err)
	}
	if err := (Processes{}).Ended(t.Context(), pid, started); err != nil {
		t.Fatalf("Ended for a process that has already exited = %v, want nil", err)
	}
}

// A process that reuses a PID is not mistaken for the original.
func TestReusedPID(t *testing.T) {
	cmd := exec.Command("sleep", "60")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	started, err := Processes{}.Started(cmd.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}
	if err := (Processes{}).Ended(t.Context(), cmd.Process.Pid, started+1); err != nil {
		t.Fatalf("Ended: %v", err)
	}
}

func TestNoDescriptorsIsNoExit(t *testing.T) {
	started, err := Processes{}.Started(os.Getpid())
	next, openErr := syscall.Open(os.DevNull, syscall.O_RDONLY, 0)
	var limit syscall.Rlimit
	if err := errors.Join(err, openErr, syscall.Close(next), syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit)); err != nil {
		t.Fatal(err)
	}

	// One descriptor is left, for the pidfd.
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: uint64(next + 1), Max: limit.Max}); err != nil {
		t.Fatal(err)
	}
	defer syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit)
	if err := (Processes{}).Ended(t.Context(), os.Getpid(), started); !errors.Is(err, syscall.EMFILE) {
		t.Errorf("Ended for a running process = %v, want EMFILE", err)
	}
}
