//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
)

var errNoNamespaces = errors.New("this system does not let the demo create its namespaces")

// remedyVariable marks the demo's second run, in which every user seems to be root, and carries the
// first one's remedy.
const remedyVariable = "HEDDLE_DEMO_REMEDY"

// rerunInUserNamespace runs this program as root of a new user namespace. It stays in the user's
// network namespace, so the user's browser reaches its listeners.
func rerunInUserNamespace(ctx context.Context) error {
	cmd := exec.CommandContext(ctx, "/proc/self/exe", os.Args[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.Env = append(os.Environ(), remedyVariable+"="+remedy())
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Geteuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{HostID: os.Getegid(), Size: 1}},
		Pdeathsig:   syscall.SIGTERM,
	}

	runtime.LockOSThread() // Pdeathsig follows the thread
	defer runtime.UnlockOSThread()
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("%w (failed to create a user namespace: %w)", errNoNamespaces, err)
	}
	return cmd.Wait()
}

// remedy returns the command that works where namespaces are forbidden.
func remedy() string {
	if inherited := os.Getenv(remedyVariable); inherited != "" {
		return inherited
	}

	const container = "A container needs this flag:\n  docker run --privileged ..."
	if os.Geteuid() == 0 {
		return container
	}
	return "Run the demo as root:\n  sudo " + strings.Join(os.Args, " ") + "\n" + container
}
