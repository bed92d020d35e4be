//go:build linux

package doctor

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/resolvmount"
)

// LostResolvConf is a workload's process that reads the host's resolv.conf instead of its own.
type LostResolvConf struct {
	Workload string
	PID      int
}

func resolvConfs(w Workloads) (out findings) {
	for _, lost := range w.LostResolvConfs {
		out.add("resolv.conf", overlay.Warning,
			shell.Command("nsenter -m -t %d mount --bind %s /etc/resolv.conf   # or restart the process",
				lost.PID, resolvmount.File(lost.Workload)),
			"process %d of %s reads the host's resolv.conf, so it cannot resolve other workloads",
			lost.PID, lost.Workload)
	}
	return out
}

// mountTime is how long a starting process, or the daemon, may take to mount a resolv.conf.
const mountTime = 500 * time.Millisecond

// lostResolvConfs returns the processes that read the host's resolv.conf for longer than mountTime.
func (wr workloadReader) lostResolvConfs(ctx context.Context) []LostResolvConf {
	var namespaces []string
	for _, e := range wr.endpoints {
		if name, named := strings.CutPrefix(e.Namespace, string(netns.Run)+"/"); named {
			namespaces = append(namespaces, name)
		}
	}

	find := func() (all []LostResolvConf) {
		for _, e := range resolvmount.Find(namespaces) {
			if e.ResolvConf {
				all = append(all, LostResolvConf{Workload: e.Namespace, PID: e.PID})
			}
		}
		return all
	}

	first := find()
	if len(first) == 0 {
		return nil
	}
	select {
	case <-ctx.Done():
		return nil
	case <-time.After(mountTime):
	}
	return slices.DeleteFunc(find(), func(lost LostResolvConf) bool { return !slices.Contains(first, lost) })
}
