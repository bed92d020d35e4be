package wireguard

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// Process is a userspace WireGuard process, which heddle may or may not have started.
type Process struct {
	PID  int
	args []string
}

// socketPath returns the path of a device's control socket (wireguard.com/xplatform).
func socketPath(name string) string { return filepath.Join("/var/run/wireguard", name+".sock") }

// Find returns the process that listens on the device's control socket, if any.
func Find(name string) (p Process, found bool) {
	c, err := net.Dial("unix", socketPath(name))
	if err != nil {
		return p, false
	}
	defer c.Close()

	raw, err := c.(*net.UnixConn).SyscallConn()
	if err != nil {
		return p, false
	}
	_ = raw.Control(func(fd uintptr) {
		cred, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
		if err == nil {
			p.PID = int(cred.Pid)
		}
	})

	b, _ := os.ReadFile("/proc/" + strconv.Itoa(p.PID) + "/cmdline")
	p.args = strings.Split(strings.TrimRight(string(b), "\x00"), "\x00")
	return p, p.PID != 0
}

// Ours reports whether p was started by command for the named device. It ignores the binary's path,
// which may have changed since.
func (p Process) Ours(command []string, name string) bool {
	return len(p.args) > 0 && slices.Equal(p.args[1:], append(slices.Clone(command[1:]), name))
}

func (p Process) String() string {
	return fmt.Sprintf("%s (PID %d)", strings.Join(p.args, " "), p.PID)
}

// CPUTime returns the CPU time that the process has used, with a resolution of 10 ms (utime and
// stime in proc_pid_stat(5)), or 0 if that is unknown.
func (p Process) CPUTime() time.Duration {
	b, _ := os.ReadFile("/proc/" + strconv.Itoa(p.PID) + "/stat")
	_, rest, _ := strings.Cut(string(b), ") ") // the name may have spaces
	fields := strings.Fields(rest)

	const utime, stime = 11, 12 // indexes in the fields after the name
	if len(fields) <= stime {
		return 0
	}
	user, _ := strconv.ParseInt(fields[utime], 10, 64)
	system, _ := strconv.ParseInt(fields[stime], 10, 64)
	return time.Duration(user+system) * 10 * time.Millisecond
}

// WaitOrKill waits for the process to exit, as it does once its device or control socket is gone, and
// kills it after a timeout.
func (p Process) WaitOrKill() error { return p.killAfter(exitTimeout) }

// Kill kills the process immediately.
func (p Process) Kill() error { return p.killAfter(0) }

func (p Process) killAfter(timeout time.Duration) error {
	fd, err := unix.PidfdOpen(p.PID, 0)
	if errors.Is(err, unix.ESRCH) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("failed to stop %s: %w", p, err)
	}
	defer unix.Close(fd)

	if waitExit(fd, timeout) {
		return nil
	}

	err = unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0)
	if err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("failed to kill %s: %w", p, err)
	}
	if !waitExit(fd, exitTimeout) {
		return fmt.Errorf("%s did not exit after SIGKILL", p)
	}

	if len(p.args) > 0 {
		_ = os.Remove(socketPath(p.args[len(p.args)-1])) // a killed process leaves it behind
	}
	return nil
}

// waitExit reports whether a process exits within wait.
func waitExit(pidfd int, wait time.Duration) bool {
	deadline := time.Now().Add(wait)
	for {
		millis := int(max(0, time.Until(deadline)/time.Millisecond))
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, millis)
		if !errors.Is(err, unix.EINTR) {
			return n == 1
		}
	}
}

// RemoveOrphan stops a heddle process that holds the device's name although the device is not where
// it should be. If another program holds the name, the error identifies it.
func RemoveOrphan(command []string, name string) error {
	p, found := Find(name)
	if !found {
		return nil
	}
	if !p.Ours(command, name) {
		return datapath.Errorf(datapath.Foreign,
			"WireGuard device %s belongs to another program, %s; stop that program", name, p)
	}

	if err := os.Remove(socketPath(name)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("failed to stop %s: %w", p, err)
	}
	return p.WaitOrKill()
}
