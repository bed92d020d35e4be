//go:build linux

package lab

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// A lab's directory contains "lock", which the owning process keeps locked, "pids", which lists the
// hosts' init processes, and one directory per host. If the lock is free, the owner has died.

// claimDir removes abandoned labs under base and creates a directory for a new one.
func claimDir(base, name string) (dir string, lock *os.File, err error) {
	if err := os.MkdirAll(base, 0o700); err != nil {
		return "", nil, err
	}
	all, err := flock(filepath.Join(base, ".lock"), unix.LOCK_EX)
	if err != nil {
		return "", nil, err
	}
	defer all.Close()
	if err := sweep(base); err != nil {
		return "", nil, err
	}
	name = strings.Map(func(r rune) rune {
		if r == '/' || r == '*' {
			return '-'
		}
		return r
	}, name)
	if dir, err = os.MkdirTemp(base, name+"-"); err != nil {
		return "", nil, err
	}
	if lock, err = flock(filepath.Join(dir, "lock"), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return "", nil, err
	}
	return dir, lock, nil
}

// releaseDir removes a lab's directory, if it still exists. It excludes sweep, which would take a
// directory whose lock is already removed for an abandoned one, and create the lock again.
func releaseDir(dir string) error {
	all, err := flock(filepath.Join(filepath.Dir(dir), ".lock"), unix.LOCK_SH)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer all.Close()
	return os.RemoveAll(dir)
}

func flock(path string, how int) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	for {
		err = unix.Flock(int(f.Fd()), how)
		if err == nil {
			return f, nil
		}
		if !errors.Is(err, unix.EINTR) {
			f.Close()
			return nil, fmt.Errorf("failed to lock %s: %w", path, err)
		}
	}
}

// sweep removes the abandoned labs under base. The caller must hold base's lock.
func sweep(base string) error {
	dirs, err := os.ReadDir(base)
	if err != nil {
		return err
	}
	for _, d := range dirs {
		if !d.IsDir() {
			continue
		}
		dir := filepath.Join(base, d.Name())
		lock, err := flock(filepath.Join(dir, "lock"), unix.LOCK_EX|unix.LOCK_NB)
		if errors.Is(err, unix.EWOULDBLOCK) || errors.Is(err, os.ErrNotExist) {
			continue // in use, or already removed
		}
		if err != nil {
			return err
		}
		killRecorded(filepath.Join(dir, "pids"))
		err = os.RemoveAll(dir)
		lock.Close()
		if err != nil {
			return fmt.Errorf("failed to remove an abandoned lab: %w", err)
		}
	}
	return nil
}

// recordHosts saves the PIDs of the init processes, with their start times to detect PID reuse.
func recordHosts(dir string, hosts []*Host) error {
	var b strings.Builder
	for _, h := range hosts {
		pid := h.cmd.Process.Pid
		fmt.Fprintf(&b, "%d %s\n", pid, startTime(pid))
	}
	return os.WriteFile(filepath.Join(dir, "pids"), []byte(b.String()), 0o600)
}

func killRecorded(path string) {
	f, err := os.Open(path)
	if err != nil {
		return // the owner died before starting any host
	}
	defer f.Close()
	for s := bufio.NewScanner(f); s.Scan(); {
		pid, start, _ := strings.Cut(s.Text(), " ")
		n, err := strconv.Atoi(pid)
		if err == nil && n > 1 && start != "" && startTime(n) == start {
			_ = unix.Kill(n, unix.SIGKILL)
		}
	}
}

// startTime returns field 22 of /proc/PID/stat, or "" if the process does not exist.
func startTime(pid int) string {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return ""
	}
	_, rest, _ := strings.Cut(string(b), ") ") // the name may contain spaces
	if f := strings.Fields(rest); len(f) > 19 {
		return f[19]
	}
	return ""
}
