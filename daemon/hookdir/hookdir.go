//go:build linux

// Package hookdir finds and executes the hooks that root has put in a directory.
package hookdir

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/hook"
)

// Dir is the absolute path of a directory of hooks.
type Dir string

const (
	Default Dir = "/etc/heddle/hooks" // the daemon's

	othersWrite   = 0o022                  // mode bits
	maxLinks      = 40                     // as in the kernel
	outputSize    = 16 << 10               // bytes that are kept for `heddle hook run`
	stderrSize    = 300                    // bytes that are kept for a problem
	outputTimeout = 200 * time.Millisecond // how long to wait for output after the hook exits
)

// Names returns the hooks that can run, sorted.
func (d Dir) Names() (names []string) {
	entries, _ := os.ReadDir(string(d)) // Check explains what is wrong
	for _, e := range entries {
		if d.Check(e.Name()) == nil {
			names = append(names, e.Name())
		}
	}
	return names
}

// Check returns why a hook cannot run, or nil. Only root may be able to change the file, or any directory or
// symbolic link that leads to it, so no other user can replace it after the check either.
func (d Dir) Check(name string) error {
	if !hook.ValidName.MatchString(name) {
		return errors.New("invalid name; use up to 64 letters, digits, _ and -")
	}

	file := filepath.Join(string(d), name)
	at, rest := "/", strings.Split(file, "/")
	var info fs.FileInfo
	for links := 0; len(rest) > 0; {
		parent := at
		at, rest = filepath.Join(parent, rest[0]), rest[1:]
		var err error
		if info, err = lstatTrusted(parent, at); err != nil {
			return err
		}
		if info.Mode()&fs.ModeSymlink == 0 {
			continue
		}

		target, err := os.Readlink(at)
		if links++; err != nil || links > maxLinks {
			return fmt.Errorf("cannot follow the symbolic link %s; replace it with a file", at)
		}
		if at, rest = parent, append(strings.Split(target, "/"), rest...); filepath.IsAbs(target) {
			at = "/"
		}
	}

	if !info.Mode().IsRegular() || info.Mode()&0o100 == 0 {
		return fmt.Errorf("%s is not an executable file; install the hook with mode 755", file)
	}
	return nil
}

// lstatTrusted describes an entry of the directory parent, unless another user can change or replace it.
func lstatTrusted(parent, path string) (fs.FileInfo, error) {
	info, err := os.Lstat(path)
	dir, dirErr := os.Lstat(parent)
	switch err := errors.Join(err, dirErr); {
	case errors.Is(err, fs.ErrNotExist):
		return nil, fmt.Errorf("%s does not exist; install the hook on every manager", path)
	case err != nil:
		return nil, err
	}

	// In a sticky directory such as /tmp, others cannot replace root's subdirectory, but can add a hard link to a file.
	isProtected := dir.Mode()&fs.ModeSticky != 0 && info.IsDir()
	owner := int(info.Sys().(*syscall.Stat_t).Uid)
	switch {
	case dir.Mode()&othersWrite != 0 && !isProtected:
		path = parent
	case owner != 0 && owner != os.Geteuid(): // the daemon's own user gains nothing from a hook
		return nil, fmt.Errorf("%s belongs to user %d; check its contents, and make root its owner", path, owner)
	case !info.Mode().IsRegular() || info.Mode()&othersWrite == 0:
		return info, nil
	}
	return nil, fmt.Errorf("%s is writable by other users than root; check its contents, and remove that permission with chmod go-w", path)
}

// Run executes a hook without a shell, and with only PATH in its environment. Its process group is killed
// when ctx is done or the hook exits, so that no part of a run can overtake the next one.
func (d Dir) Run(ctx context.Context, name string, values []string) overlay.HookRun {
	if err := d.Check(name); err != nil {
		return overlay.HookRun{Error: err.Error()}
	}

	output, stderr := &tail{size: outputSize}, &tail{size: stderrSize}
	cmd := exec.CommandContext(ctx, filepath.Join(string(d), name), values...)
	cmd.Stdout, cmd.Stderr = output, io.MultiWriter(output, stderr)
	cmd.Dir = "/"
	cmd.Env = []string{"PATH=" + os.Getenv("PATH")}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = outputTimeout

	runtime.LockOSThread() // Pdeathsig fires when the starting thread exits
	defer runtime.UnlockOSThread()
	err := cmd.Run()
	if cmd.Process != nil {
		_ = cmd.Cancel() // fails unless the hook has left a child behind
	}

	run := overlay.HookRun{Command: cmd.Args, Output: string(output.text)}
	switch {
	case err == nil, errors.Is(err, exec.ErrWaitDelay):
		return run
	case ctx.Err() != nil:
		run.Error = "killed: " + context.Cause(ctx).Error()
	case errors.Is(err, syscall.ENOEXEC), errors.Is(err, fs.ErrNotExist):
		run.Error = err.Error() + " (its first line must name an installed interpreter, as in #!/bin/sh)"
	default:
		run.Error = err.Error()
	}
	if words := strings.Fields(string(stderr.text)); len(words) > 0 {
		run.Error += ": " + strings.Join(words, " ")
	}
	return run
}

// tail keeps the end of what is written to it.
type tail struct {
	mu   sync.Mutex
	size int
	text []byte
}

func (t *tail) Write(b []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.text = append(t.text, b...)
	t.text = t.text[max(0, len(t.text)-t.size):]
	return len(b), nil
}
