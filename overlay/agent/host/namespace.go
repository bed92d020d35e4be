//go:build linux

package host

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/heddle-net/heddle/datapath"
)

// lastingPath names a namespace that is seen by way of another process by the first one that lives
// in it: a container's outlives its engine.
func lastingPath(ns datapath.NS) datapath.NS {
	if ns.Inode == 0 || !strings.HasPrefix(ns.Path, "/proc/") ||
		strings.HasSuffix(ns.Path, "/ns/net") {
		return ns
	}
	all, _ := filepath.Glob("/proc/[0-9]*/ns/net") // the pattern is well-formed
	first, in := uint64(0), fmt.Sprintf("net:[%d]", ns.Inode)
	for _, path := range all {
		if of, err := os.Readlink(path); err != nil || of != in {
			continue
		}
		var pid int
		if _, err := fmt.Sscanf(path, "/proc/%d/", &pid); err != nil {
			continue
		}
		if started, err := (Processes{}).Started(pid); err == nil &&
			(first == 0 || started < first) {
			first, ns.Path = started, path
		}
	}
	return ns
}
