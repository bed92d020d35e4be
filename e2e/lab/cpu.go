//go:build linux

package lab

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"
)

// CPUMeter adds up the CPU time of some processes and their descendants. It needs only /proc, because a
// test may be unable to create cgroups.
//
// The kernel discards the time of a process that no parent waits for. That includes the processes that
// die with a container's PID 1, so the total can be a little too low.
type CPUMeter struct {
	mu      sync.Mutex
	running map[int]time.Duration // the highest reading of each process tree, by the PID of its root
	exited  time.Duration
	taken   time.Duration
}

// Add starts to count a child of this process.
func (m *CPUMeter) Add(p *os.Process) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.running == nil {
		m.running = map[int]time.Duration{}
	}
	m.running[p.Pid] = 0
}

// Remove records the final time of a process that has been waited for.
func (m *CPUMeter) Remove(p *os.ProcessState) {
	if p == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.exited += max(m.running[p.Pid()], p.UserTime()+p.SystemTime())
	delete(m.running, p.Pid())
}

// Sample reads the running processes. Call it before killing one, whose final time omits the
// descendants that it has not waited for.
func (m *CPUMeter) Sample() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.running) == 0 {
		return
	}
	all := readProcessTree()
	for pid, before := range m.running {
		m.running[pid] = max(before, all.cpu(pid))
	}
}

// Take returns the CPU time since its last call, so that tests which share hosts each get their part.
func (m *CPUMeter) Take() time.Duration {
	m.Sample()
	m.mu.Lock()
	defer m.mu.Unlock()
	total := m.exited
	for _, d := range m.running {
		total += d
	}
	part := total - m.taken
	m.taken = total
	return part
}

// Test is the part of a [testing.T] that Report uses.
type Test interface {
	Cleanup(func())
	Attr(key, value string)
}

// Report charges a test, when it ends, with the time that no other test has been charged with.
// tools/testreport adds up these attributes.
func (m *CPUMeter) Report(t Test) {
	t.Cleanup(func() { t.Attr("cpu", m.Take().Round(time.Millisecond).String()) })
}

// CPUMeter returns the meter of all processes that the hosts have run, also before a PowerOff.
func (l *Lab) CPUMeter() *CPUMeter { return &l.cpu }

// processTree has the times and the children of the machine's processes, by PID.
type processTree struct {
	times    map[int]time.Duration // with the children that the process has waited for
	children map[int][]int
}

func readProcessTree() processTree {
	tree := processTree{map[int]time.Duration{}, map[int][]int{}}
	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		if stat, err := readStat("/proc", pid); err == nil { // it may have exited
			tree.times[pid] = stat.own + stat.waitedFor
			tree.children[stat.parent] = append(tree.children[stat.parent], pid)
		}
	}
	return tree
}

func (t processTree) cpu(pid int) time.Duration {
	sum := t.times[pid]
	for _, child := range t.children[pid] {
		sum += t.cpu(child)
	}
	return sum
}

// processStat is a part of proc_pid_stat(5).
type processStat struct {
	parent         int
	own, waitedFor time.Duration // CPU time
}

func readStat(proc string, pid int) (processStat, error) {
	text, err := os.ReadFile(fmt.Sprintf("%s/%d/stat", proc, pid))
	if err != nil {
		return processStat{}, err
	}

	// The indexes start after the command name, which may contain any character.
	const parent, user, system, childUser, childSystem, tick = 1, 11, 12, 13, 14, 10 * time.Millisecond
	fields := strings.Fields(string(text[strings.LastIndexByte(string(text), ')')+1:]))
	if len(fields) <= childSystem {
		return processStat{}, fmt.Errorf("invalid status of process %d: %q", pid, text)
	}
	number := func(i int) int {
		n, _ := strconv.Atoi(fields[i])
		return n
	}
	return processStat{
		parent:    number(parent),
		own:       time.Duration(number(user)+number(system)) * tick,
		waitedFor: time.Duration(number(childUser)+number(childSystem)) * tick,
	}, nil
}
