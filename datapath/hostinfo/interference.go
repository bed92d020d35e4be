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
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
)

// InterferingProcess is a process on this host that deletes heddle's kernel objects.
type InterferingProcess struct {
	PID     int
	Command string // command line
	Unit    string // systemd service, or ""
}

// InterferingProcesses watches namespaces until ctx is done, and returns the processes that deleted
// heddle's objects in that time. For a short-lived tool such as nft(8), it returns the process that
// ran the tool.
func (h *Host) InterferingProcesses(ctx context.Context, spaces []datapath.NS) ([]InterferingProcess, error) {
	var mu sync.Mutex
	var by []int
	var readers sync.WaitGroup
	var sockets []*os.File
	defer func() {
		for _, s := range sockets {
			s.Close()
		}
		readers.Wait()
	}()
	for _, ns := range spaces {
		for protocol, list := range deletionGroups {
			s, err := h.listen(ns, protocol, list)
			if err != nil {
				continue // the namespace is gone, possibly deleted by the process in question
			}
			sockets = append(sockets, s)
			readers.Go(func() {
				_ = netlink.Receive(s, func(all []syscall.NetlinkMessage, _ []byte) {
					mu.Lock()
					defer mu.Unlock()
					for _, m := range all {
						if h.isDeletion(ns, m) && !slices.Contains(by, int(m.Header.Pid)) {
							by = append(by, int(m.Header.Pid))
						}
					}
				}, func() {})
			})
		}
	}
	started, err := processesUntil(ctx)
	if err != nil {
		return nil, err
	}
	mu.Lock()
	defer mu.Unlock()
	return started.attribute(by, h.inodes(append(slices.Clip(spaces), datapath.NS{}))), nil
}

// inodes returns the inode numbers of the namespaces that exist.
func (h *Host) inodes(spaces []datapath.NS) (out []uint64) {
	for _, ns := range spaces {
		f, err := h.resolver.Open(ns)
		if err != nil {
			continue
		}
		if inode, err := netns.InodeOf(f); err == nil {
			out = append(out, inode)
		}
		f.Close()
	}
	return out
}

// deletionGroups lists, by netlink protocol, the multicast groups that report deletions.
var deletionGroups = map[int][]int{
	unix.NETLINK_ROUTE: {
		unix.RTNLGRP_LINK, unix.RTNLGRP_NEIGH, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR,
		unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE,
	},
	unix.NETLINK_NETFILTER: {unix.NFNLGRP_NFTABLES},
}

func (h *Host) listen(ns datapath.NS, protocol int, groups []int) (s *os.File, err error) {
	f, err := h.resolver.Open(ns)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	err = netns.Do(f, func() (err error) {
		s, err = netlink.Listen(protocol, groups...)
		return err
	})
	return s, err
}

// isDeletion reports whether m says that another process deleted an object that may be heddle's. It
// ignores links, addresses and routes in the host's namespace, because few of them are heddle's.
func (h *Host) isDeletion(ns datapath.NS, m syscall.NetlinkMessage) bool {
	port := m.Header.Pid
	if port == uint32(os.Getpid()) || h.tables.IsOwnPortID(port) {
		return false
	}
	switch t := m.Header.Type; {
	case t>>8 == unix.NFNL_SUBSYS_NFTABLES:
		return nft.IsOurs(nft.TableOf(m)) && slices.Contains([]uint16{
			unix.NFT_MSG_DELTABLE, unix.NFT_MSG_DELCHAIN, unix.NFT_MSG_DELRULE,
			unix.NFT_MSG_DELSET, unix.NFT_MSG_DELSETELEM,
		}, t&0xff)
	case ns == (datapath.NS{}):
		return false
	default:
		return slices.Contains([]uint16{
			unix.RTM_DELLINK, unix.RTM_DELADDR, unix.RTM_DELNEIGH, unix.RTM_DELROUTE,
		}, t)
	}
}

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
	out := processes{}
	last, err := newestProcess()
	if err != nil {
		return nil, err
	}
	var young []int
	for ctx.Err() == nil {
		newest, err := newestProcess()
		if err != nil {
			return nil, err
		}
		for pid := max(last+1, newest-maxNewPIDs); pid <= newest; pid++ {
			young = append(young, pid)
		}
		last = newest
		young = young[max(0, len(young)-maxYoungPIDs):]
		young = slices.DeleteFunc(young, func(pid int) bool {
			p, exists := readProcess(pid)
			if exists && p.command != "" {
				p.netns = cmp.Or(p.netns, out[pid].netns) // it may have just exited
				out[pid] = p
			}
			return !exists
		})
		time.Sleep(pollInterval)
	}
	return out, nil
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
func (all processes) attribute(ports []int, watched []uint64) (out []InterferingProcess) {
	unknown := !slices.ContainsFunc(ports, func(port int) bool {
		_, err := os.Stat("/proc/" + strconv.Itoa(port))
		_, seen := all[port]
		return port != 0 && (seen || err == nil)
	})
	for pid, p := range all {
		program, _, _ := strings.Cut(p.command, "\x00")
		if unknown && slices.Contains(watched, p.netns) && slices.Contains(networkTools, filepath.Base(program)) {
			ports = append(ports, pid)
		}
	}
	for _, pid := range ports {
		for p, started := all[pid]; started && p.parent > 1; p, started = all[pid] {
			pid = p.parent
		}
		p, exists := readProcess(pid)
		known := slices.ContainsFunc(out, func(c InterferingProcess) bool { return c.PID == pid })
		if !exists || known || pid <= 1 || pid == os.Getpid() {
			continue
		}
		out = append(out, InterferingProcess{
			PID: pid, Unit: unitOf(pid),
			Command: strings.TrimSpace(strings.ReplaceAll(p.command, "\x00", " ")),
		})
	}
	slices.SortFunc(out, func(a, b InterferingProcess) int { return a.PID - b.PID })
	return out
}

var service = regexp.MustCompile(`/([^/\n]+\.service)(/|\n|$)`)

// unitOf returns the systemd service of a process, from its cgroup, or "".
func unitOf(pid int) string {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
	if m := service.FindSubmatch(b); m != nil {
		return string(m[1])
	}
	return ""
}
