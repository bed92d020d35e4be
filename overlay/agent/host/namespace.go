//go:build linux

package host

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/heddle-net/heddle/datapath"
)

// stablePath replaces a path that reaches a namespace through another process with the path of the
// oldest process inside it, because a container's namespace outlives its engine.
func stablePath(ns datapath.NS) datapath.NS {
	throughOtherProcess := strings.HasPrefix(ns.Path, "/proc/") && !strings.HasSuffix(ns.Path, "/ns/net")
	if ns.Inode == 0 || !throughOtherProcess {
		return ns
	}

	paths, _ := filepath.Glob("/proc/[0-9]*/ns/net") // the pattern is well-formed
	want := fmt.Sprintf("net:[%d]", ns.Inode)
	var earliest uint64
	for _, path := range paths {
		if target, err := os.Readlink(path); err != nil || target != want {
			continue
		}
		var pid int
		if _, err := fmt.Sscanf(path, "/proc/%d/", &pid); err != nil {
			continue
		}

		started, err := Processes{}.Started(pid)
		if err == nil && (earliest == 0 || started < earliest) {
			earliest = started
			ns.Path = path
		}
	}
	return ns
}
