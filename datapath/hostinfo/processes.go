package hostinfo

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// processes holds the processes that started during a watch, by PID.
type processes map[int]process

type process struct {
	parent  int
	command string // NUL-terminated arguments
	netns   uint64 // inode of its network namespace; 0 if that could not be read
}

const (
	pollInterval = 200 * time.Microsecond // ip(8) runs for about a millisecond
	maxNewPIDs   = 64                     // new PIDs considered per poll
	maxYoungPIDs = 16                     // newest processes that are reread, because they may still call exec
)

// processesUntil records the processes that start until ctx is done.
func processesUntil(ctx context.Context) (processes, error) {
	started := processes{}
	previous, err := newestProcess()
	if err != nil {
		return nil, err
	}

	var young []int
	for ctx.Err() == nil {
		newest, err := newestProcess()
		if err != nil {
			return nil, err
		}
		for pid := max(previous+1, newest-maxNewPIDs); pid <= newest; pid++ {
			young = append(young, pid)
		}
		previous = newest

		// Read the newest processes again, and forget those that have exited.
		young = young[max(0, len(young)-maxYoungPIDs):]
		young = slices.DeleteFunc(young, func(pid int) bool {
			p, exists := readProcess(pid)
			if exists && p.command != "" {
				p.netns = cmp.Or(p.netns, started[pid].netns) // it may have just exited
				started[pid] = p
			}
			return !exists
		})
		time.Sleep(pollInterval)
	}
	return started, nil
}

// newestProcess returns the most recently allocated PID (proc_loadavg(5)).
func newestProcess() (int, error) {
	b, err := os.ReadFile("/proc/loadavg")
	if err != nil {
		return 0, err
	}
	words := bytes.Fields(b)
	return strconv.Atoi(string(words[len(words)-1]))
}

func readProcess(pid int) (p process, exists bool) {
	dir := "/proc/" + strconv.Itoa(pid)
	stat, err := os.ReadFile(dir + "/stat")
	if err != nil {
		return p, false
	}

	// The command name may itself contain spaces and parentheses (proc_pid_stat(5)).
	words := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	if len(words) < 2 || words[0] == "Z" {
		return p, false
	}
	p.parent, _ = strconv.Atoi(words[1])

	command, err := os.ReadFile(dir + "/cmdline")
	p.command = string(command)
	p.netns, _ = netns.Inode(dir + "/ns/net")
	return p, err == nil
}

// networkTools are the commands that change network configuration on behalf of another process.
var networkTools = []string{
	"ip", "bridge", "nft", "iptables", "ip6tables", "iptables-restore", "ip6tables-restore", "tc",
}

// attribute returns the processes behind the netlink port IDs of deletions, which are usually PIDs.
// The kernel omits the port ID when an FDB entry or a namespace is deleted. Such a deletion is
// attributed to the networking tools that ran in one of the watched namespaces.
func (started processes) attribute(portIDs []int, watched []uint64) (found []InterferingProcess) {
	pids := portIDs
	if !slices.ContainsFunc(portIDs, started.isKnownPID) {
		pids = append(pids, started.networkToolsIn(watched)...)
	}

	for _, pid := range pids {
		pid = started.origin(pid)
		p, exists := readProcess(pid)
		isListed := slices.ContainsFunc(found, func(f InterferingProcess) bool { return f.PID == pid })
		if !exists || isListed || pid <= 1 || pid == os.Getpid() {
			continue
		}
		found = append(found, InterferingProcess{
			PID:     pid,
			Command: strings.TrimSpace(strings.ReplaceAll(p.command, "\x00", " ")),
			Unit:    unitOf(pid),
		})
	}

	slices.SortFunc(found, func(a, b InterferingProcess) int { return a.PID - b.PID })
	return found
}

// isKnownPID reports whether a process with this PID is running, or started during the watch.
func (started processes) isKnownPID(pid int) bool {
	_, err := os.Stat("/proc/" + strconv.Itoa(pid))
	_, wasStarted := started[pid]
	return pid != 0 && (wasStarted || err == nil)
}

// networkToolsIn returns the PIDs of the networking tools that ran in the namespaces with the inodes.
func (started processes) networkToolsIn(inodes []uint64) (pids []int) {
	for pid, p := range started {
		program, _, _ := strings.Cut(p.command, "\x00")
		if slices.Contains(inodes, p.netns) && slices.Contains(networkTools, filepath.Base(program)) {
			pids = append(pids, pid)
		}
	}
	return pids
}

// origin returns the nearest of a process and its ancestors that was running before the watch, or
// that is a child of init.
func (started processes) origin(pid int) int {
	for {
		p, isNew := started[pid]
		if !isNew || p.parent <= 1 {
			return pid
		}
		pid = p.parent
	}
}

var serviceInCgroup = regexp.MustCompile(`/([^/\n]+\.service)(/|\n|$)`)

// unitOf returns the systemd service of a process, from its cgroup, or "".
func unitOf(pid int) string {
	cgroups, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
	if m := serviceInCgroup.FindSubmatch(cgroups); m != nil {
		return string(m[1])
	}
	return ""
}
