//go:build linux

package resolvmount

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// thisThread is used in place of /proc/self, because the main thread may have been left in another
// network namespace.
const thisThread = "/proc/thread-self"

// Exposure is a workload's mount namespace in which the host's resolver is visible.
type Exposure struct {
	Namespace  string // the name of the network namespace
	PID        int    // one of the processes
	ResolvConf bool   // they read the host's resolv.conf

	sockets        []string // the visible hostSockets
	netNS, mountNS fileID
}

// Find returns the exposures in the named network namespaces. It omits containers with their own
// /etc, and mount namespaces in which a mount would also affect the host or another workload.
func Find(namespaces []string) (all []Exposure) {
	for _, e := range privateMounts(namespaces) {
		root := procPath(e.PID, "root")
		workloadFile := resolve("/", File(e.Namespace))
		if workloadFile == (fileID{}) || workloadFile != resolve(root, File(e.Namespace)) {
			continue
		}

		e.ResolvConf = seesHostFile(root, resolvConf)
		if !e.ResolvConf && resolve(root, resolvConf) != workloadFile {
			continue // a third file was mounted deliberately
		}
		for _, socket := range hostSockets {
			if seesHostFile(root, socket) {
				e.sockets = append(e.sockets, socket)
			}
		}

		isExposed := e.ResolvConf || len(e.sockets) > 0
		if isExposed && !propagatesToHost(e.PID) {
			all = append(all, e)
		}
	}
	return all
}

// privateMounts returns the mount namespaces that one of the named network namespaces uses, and
// neither the host nor another of them.
func privateMounts(namespaces []string) []Exposure {
	if len(namespaces) == 0 {
		return nil
	}

	names := map[fileID]string{}
	for _, name := range namespaces {
		names[stat(netns.Run.Path(name))] = name
	}
	delete(names, fileID{})

	hostNet := stat(thisThread + "/ns/net")
	shared := map[fileID]bool{stat(thisThread + "/ns/mnt"): true}
	found := map[fileID]Exposure{}
	for _, pid := range processes() {
		netNS := stat(procPath(pid, "ns/net"))
		if names[netNS] == "" && netNS != hostNet {
			continue
		}

		mountNS := stat(procPath(pid, "ns/mnt"))
		first, seen := found[mountNS]
		if netNS == hostNet || seen && first.netNS != netNS {
			shared[mountNS] = true
		} else if !seen {
			found[mountNS] = Exposure{Namespace: names[netNS], PID: pid, netNS: netNS, mountNS: mountNS}
		}
	}

	maps.DeleteFunc(found, func(mountNS fileID, _ Exposure) bool { return shared[mountNS] })
	return slices.SortedFunc(maps.Values(found), func(a, b Exposure) int { return a.PID - b.PID })
}

// processes returns the IDs of all processes, in ascending order.
func processes() (pids []int) {
	entries, _ := os.ReadDir("/proc") // the daemon does not start without /proc
	for _, entry := range entries {
		if pid, err := strconv.Atoi(entry.Name()); err == nil {
			pids = append(pids, pid)
		}
	}
	slices.Sort(pids)
	return pids
}

func procPath(pid int, file string) string { return fmt.Sprintf("/proc/%d/%s", pid, file) }

// seesHostFile reports whether path exists, and is the same under root as on the host. A mount can
// cover either a symbolic link or its target.
func seesHostFile(root, path string) bool {
	link := lstat(path)
	return link != fileID{} && link == lstat(root+path) && resolve("/", path) == resolve(root, path)
}

// propagatesToHost reports whether a mount in a process's namespace could appear on the host too
// (mount_namespaces(7)).
func propagatesToHost(pid int) bool {
	processMounts, err := os.ReadFile(procPath(pid, "mountinfo"))
	hostMounts, hostErr := os.ReadFile(thisThread + "/mountinfo")
	if err != nil || hostErr != nil {
		return true
	}

	hostFields := map[string]bool{}
	for field := range strings.FieldsSeq(string(hostMounts)) {
		hostFields[field] = true
	}
	for field := range strings.FieldsSeq(string(processMounts)) {
		group, isShared := strings.CutPrefix(field, "shared:")
		if isShared && (hostFields[field] || hostFields["master:"+group]) {
			return true
		}
	}
	return false
}
