//go:build linux

package oracle

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// Monitor runs `ip monitor`, `bridge monitor` and `nft monitor` in a host's namespace and in those
// of its networks.
type Monitor struct {
	h    *lab.Host
	runs []monitored
}

type monitored struct {
	ns string
	*backgroundProcess
}

// StartMonitor starts the monitors on a host. They see every change made after it returns.
func StartMonitor(ctx context.Context, h *lab.Host) (*Monitor, error) {
	m := &Monitor{h: h}
	spaces, err := heddleNamespaces(h)
	if err != nil {
		return nil, err
	}
	for _, ns := range append(spaces, "") {
		for _, args := range [][]string{
			{"ip", "-ts", "monitor", "all"}, {"bridge", "monitor", "all"}, {"nft", "monitor"},
		} {
			w, err := startBackground(h, inNetns(ns, args...)...)
			if err != nil {
				return nil, err
			}
			m.runs = append(m.runs, monitored{ns, w})
		}
	}
	for _, r := range m.runs {
		if err := cluster.Eventually(ctx, 5*time.Second, r.subscribed); err != nil {
			return nil, err
		}
	}
	return m, nil
}

// subscribed returns an error until the monitor has joined its netlink groups.
func (r monitored) subscribed(ctx context.Context) error {
	out, err := r.h.Output(ctx, inNetns(r.ns, "cat", "/proc/self/net/netlink")...)
	if err != nil {
		return err
	}
	for line := range strings.Lines(out) {
		f := strings.Fields(line) // socket, protocol, port, groups
		if len(f) > 3 && f[2] == fmt.Sprint(r.p.PID()) && strings.Trim(f[3], "0") != "" {
			return nil
		}
	}
	return fmt.Errorf("a monitor in %q on %s has not subscribed: %s", r.ns, r.h.Name(), r.output())
}

// Lines returns the monitors' output, each line prefixed with its host and namespace. It omits the
// kernel's own neighbour resolution on links where heddle writes no entries.
func (m *Monitor) Lines() []string {
	var lines []string
	for _, r := range m.runs {
		for line := range strings.Lines(r.output()) {
			if line = strings.TrimSpace(line); line != "" && !resolving(line) {
				lines = append(lines, strings.TrimSpace(m.h.Name()+" "+r.ns+": "+line))
			}
		}
	}
	return lines
}

func resolving(line string) bool {
	f := strings.Fields(line)
	i := slices.Index(f, "dev")
	return strings.Contains(line, "[NEIGH]") && i >= 0 && i+1 < len(f) &&
		(f[i+1] == "eth0" || f[i+1] == "uplink" || strings.HasPrefix(f[i+1], "hd-"))
}

// Stop stops the monitors.
func (m *Monitor) Stop(ctx context.Context) {
	for _, r := range m.runs {
		_, _ = r.stop(ctx)
	}
}

// SelfTest makes a change in each namespace and returns an error unless every monitor reports it.
// This proves that earlier silence was meaningful.
func (m *Monitor) SelfTest(ctx context.Context) error {
	for _, r := range m.runs {
		lines := "nft add table ip oracle && nft delete table ip oracle && ip link set lo mtu 65535 && ip link set lo mtu 65536"
		if err := m.h.Run(ctx, inNetns(r.ns, "sh", "-c", lines)...); err != nil {
			return err
		}
	}
	return cluster.Eventually(ctx, 5*time.Second, func(context.Context) error {
		for _, r := range m.runs {
			if r.output() == "" {
				return fmt.Errorf("a monitor in %q on %s reported nothing", r.ns, m.h.Name())
			}
		}
		return nil
	})
}
