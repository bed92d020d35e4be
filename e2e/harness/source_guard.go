//go:build linux

package harness

import (
	"fmt"
	"strings"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// CheckGuardCannotBeSkipped checks that a workload can neither forge its address nor exceed its limit (0 for
// none) by sending frames through its own ifb device. The endpoint must be on the same host.
func (env Env) CheckGuardCannotBeSkipped(h *lab.Host, workload string, mbits float64, to cluster.Endpoint) {
	env.T.Helper()
	if err := h.Run(env.T.Context(), probe.Args("skip-guard", fmt.Sprint("-mbits=", mbits), workload, to.Name, to.IPv4.String())...); err != nil {
		env.T.Error(err)
	}
}

// SpoofCounters returns a host's counters of spoofed frames, by kind.
func (env Env) SpoofCounters(h *lab.Host) map[string]uint64 {
	env.T.Helper()
	var s cluster.Status
	env.HeddleJSON(h, &s, "status", "--format", "json")
	out := map[string]uint64{}
	for name, n := range s.Counters {
		if _, kind, ok := strings.Cut(name, "forged by "); ok {
			out[kind[strings.LastIndexByte(kind, '(')+1:len(kind)-1]] += n
		}
	}
	return out
}
