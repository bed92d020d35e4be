//go:build linux

package fleet

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
)

// raiseLimits raises the sysctls that all namespaces share to what the hosts would have between
// them on separate machines. It returns a function that restores the previous values.
func raiseLimits(hosts int) (restore func() error, err error) {
	previous := map[string][]byte{}
	restore = func() (err error) {
		for file, value := range previous {
			err = errors.Join(err, os.WriteFile(file, value, 0))
		}
		clear(previous)
		return err
	}
	if hosts <= 16 { // the kernel's defaults are enough
		return restore, nil
	}
	neighbours := 2 * hosts * hosts // every host has an ARP entry for every other host
	for name, need := range map[string]int{
		"net/ipv4/neigh/default/gc_thresh1": neighbours,
		"net/ipv4/neigh/default/gc_thresh2": 2 * neighbours,
		"net/ipv4/neigh/default/gc_thresh3": 3 * neighbours,
		"net/core/netdev_max_backlog":       50 * hosts, // a broadcast is queued once for each host
		"fs/inotify/max_user_instances":     128 + 4*hosts,
	} {
		file := "/proc/sys/" + name
		old, err := os.ReadFile(file)
		if err == nil {
			if have, _ := strconv.Atoi(strings.TrimSpace(string(old))); have >= need {
				continue
			}
			err = os.WriteFile(file, []byte(strconv.Itoa(need)), 0)
		}
		if err != nil {
			return nil, errors.Join(fmt.Errorf("failed to raise %s to %d: %w", name, need, err), restore())
		}
		previous[file] = old
	}
	return restore, nil
}
