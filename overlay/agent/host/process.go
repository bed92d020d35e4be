//go:build linux

package host

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/internal/shortage"
	"github.com/heddle-net/heddle/overlay"
)

// Processes implements agent.Processes.
type Processes struct{}

// Started returns the process's start time in clock ticks since boot (proc(5), stat field 22).
func (Processes) Started(pid int) (uint64, error) {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if shortage.Is(err) {
		return 0, fmt.Errorf("failed to read process %d: %w", pid, err)
	}
	if err != nil {
		return 0, overlay.Errorf(overlay.NotFound, "process %d not found", pid)
	}

	// Field 2, the command name, is in parentheses and may contain any character.
	fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
	const startTime = 22 - 3 // fields starts at field 3
	if len(fields) <= startTime {
		return 0, overlay.Errorf(overlay.Internal, "/proc/%d/stat has %d fields", pid, len(fields))
	}
	return strconv.ParseUint(string(fields[startTime]), 10, 64)
}

// BootID returns the kernel's boot ID (random(4)).
func BootID() string {
	b, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // without it, reboots are not detected
	return string(bytes.TrimSpace(b))
}

// Ended returns nil once the process with the given PID and start time has exited.
func (p Processes) Ended(ctx context.Context, pid int, started uint64) error {
	fd, err := unix.PidfdOpen(pid, 0)
	if err == unix.ESRCH {
		return nil
	}
	if err != nil {
		return fmt.Errorf("failed to watch process %d: %w", pid, err)
	}

	err = unix.SetNonblock(fd, true) // PIDFD_NONBLOCK would need Linux 5.10
	pidfd := os.NewFile(uintptr(fd), "pidfd")
	defer pidfd.Close()
	if err != nil {
		return fmt.Errorf("failed to watch process %d: %w", pid, err)
	}

	// Check the start time after opening the pidfd, in case the PID was reused.
	current, err := p.Started(pid)
	if shortage.Is(err) {
		return err
	}
	if err != nil || current != started {
		return nil
	}

	stop := context.AfterFunc(ctx, func() { pidfd.Close() })
	defer stop()
	return waitReadable(ctx, pidfd)
}

// waitReadable waits in the runtime's poller until f is readable, which a pidfd is once its process has
// exited.
func waitReadable(ctx context.Context, f *os.File) error {
	raw, err := f.SyscallConn()
	if err != nil {
		return err
	}

	var pollErr error
	err = raw.Read(func(fd uintptr) bool {
		fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
		n, err := unix.Poll(fds, 0)
		if err != nil && err != syscall.EINTR {
			pollErr = err
			return true
		}
		return n > 0
	})

	if ctx.Err() != nil {
		return ctx.Err()
	}
	if pollErr != nil {
		return pollErr
	}
	return err
}
