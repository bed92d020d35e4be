//go:build linux

package fleet

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/e2e/lab"
)

// fewHosts is the number of hosts that can share a kernel with its default limits.
const fewHosts = 16

// pinNeighbours gives each host a permanent ARP entry for every other host. Dynamic entries would
// overflow the neighbour table, which all namespaces share, and one kernel would have to deliver
// every ARP request to every host.
func pinNeighbours(ctx context.Context, l *lab.Lab) error {
	if len(l.Hosts()) <= fewHosts {
		return nil
	}
	var batch strings.Builder
	for _, h := range l.Hosts() {
		mac, err := os.ReadFile(h.Path("/sys/class/net/eth0/address"))
		if err != nil {
			return err
		}
		fmt.Fprintf(&batch, "neigh replace %s dev eth0 nud permanent lladdr %s", h.Addr(), mac)
	}
	const file = "/run/lab/neighbours"
	return each(l.Hosts(), 4, func(h *lab.Host) error {
		if err := os.WriteFile(h.Path(file), []byte(batch.String()), 0o600); err != nil {
			return err
		}
		return h.Run(ctx, "ip", "-batch", file)
	})
}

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
	if hosts <= fewHosts {
		return restore, nil
	}
	for name, need := range map[string]int{
		"net/core/netdev_max_backlog":   50 * hosts, // a broadcast is queued once for each host
		"fs/inotify/max_user_instances": 128 + 4*hosts,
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
