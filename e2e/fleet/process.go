//go:build linux

package fleet

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/lab"
)

// process is a process ID in this process's PID namespace.
type process int

// findProcesses translates the ID of one process on each host.
func findProcesses(pids map[*lab.Host]int) (map[*lab.Host]process, error) {
	type inner struct{ namespace, pid string }
	all := map[inner]process{}
	dirs, _ := filepath.Glob("/proc/[0-9]*") // the pattern is valid
	for _, dir := range dirs {
		namespace, _ := os.Readlink(dir + "/ns/pid")
		if ids := statusField(dir, "NSpid"); len(ids) > 1 {
			pid, _ := strconv.Atoi(ids[0])
			all[inner{namespace, ids[len(ids)-1]}] = process(pid)
		}
	}
	found := map[*lab.Host]process{}
	for h, pid := range pids {
		namespace, _ := os.Readlink(h.Path("/proc/1/ns/pid"))
		if found[h] = all[inner{namespace, strconv.Itoa(pid)}]; found[h] == 0 {
			return nil, fmt.Errorf("%s: process %d not found", h.Name(), pid)
		}
	}
	return found, nil
}

// statusField returns the values of a field in a process's status, or nil if it has exited.
func statusField(dir, name string) []string {
	status, _ := os.ReadFile(dir + "/status")
	_, rest, _ := strings.Cut(string(status), "\n"+name+":")
	line, _, _ := strings.Cut(rest, "\n")
	return strings.Fields(line)
}

// cpu returns the process's CPU time. The 10 ms ticks in /proc are too coarse for an idle daemon.
func (p process) cpu() (time.Duration, error) {
	const cpuClockSched = 2 // the clock ID is built as clock_getcpuclockid(3) does
	var t unix.Timespec
	err := unix.ClockGettime(^int32(p)<<3|cpuClockSched, &t)
	return time.Duration(t.Nano()), err
}

// rss returns the process's resident memory in MiB.
func (p process) rss() (float64, error) {
	var kib float64
	_, err := fmt.Sscan(strings.Join(statusField(fmt.Sprint("/proc/", p), "VmRSS"), " "), &kib)
	return kib / 1024, err
}

// ReniceManagers sets the nice value that processes started on the managers' hosts inherit.
func (f *Fleet) ReniceManagers(nice int) error {
	inits := map[*lab.Host]int{}
	for _, h := range f.Hosts()[:Managers] {
		inits[h] = 1
	}
	processes, err := findProcesses(inits)
	if err != nil {
		return err
	}
	for h, p := range processes {
		threads, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", p))
		if err != nil {
			return err
		}
		for _, t := range threads { // each thread has its own value
			tid, _ := strconv.Atoi(t.Name())
			if err := unix.Setpriority(unix.PRIO_PROCESS, tid, nice); err != nil {
				return fmt.Errorf("%s: failed to set the nice value %d: %w", h.Name(), nice, err)
			}
		}
	}
	return nil
}

// CPUClock returns a function that reads the CPU time of a host's running daemon, more precisely than
// Host.CPU. It returns 0 once the daemon has exited.
func CPUClock(h *lab.Host) (func() time.Duration, error) {
	processes, err := findProcesses(DaemonPIDs([]*lab.Host{h}))
	return func() time.Duration {
		used, _ := processes[h].cpu()
		return used
	}, err
}
