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
	if ns.Inode == 0 || !strings.HasPrefix(ns.Path, "/proc/") ||
		strings.HasSuffix(ns.Path, "/ns/net") {
		return ns
	}
	all, _ := filepath.Glob("/proc/[0-9]*/ns/net") // the pattern is well-formed
	earliest, want := uint64(0), fmt.Sprintf("net:[%d]", ns.Inode)
	for _, path := range all {
		if target, err := os.Readlink(path); err != nil || target != want {
			continue
		}
		var pid int
		if _, err := fmt.Sscanf(path, "/proc/%d/", &pid); err != nil {
			continue
		}
		if started, err := (Processes{}).Started(pid); err == nil &&
			(earliest == 0 || started < earliest) {
			earliest, ns.Path = started, path
		}
	}
	return ns
}
