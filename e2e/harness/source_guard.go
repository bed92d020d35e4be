//go:build linux

package harness

import (
	"context"
	"fmt"
	"strings"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// CheckGuardCannotBeSkipped checks that a workload's frames are dropped while it sends them through
// its own ifb device, which makes them skip the netdev chains of its port.
func (env Env) CheckGuardCannotBeSkipped(h *lab.Host, workload string, to cluster.Endpoint) {
	env.T.Helper()
	reach := func(context.Context) error { return env.Ping(h, workload, to.IPv4.Addr()) }
	env.WaitFor(SlowTimeout, workload+" reaches "+to.Name, reach)
	env.Sh(h, fmt.Sprintf(`ip -n %s link add own up type ifb &&
		ip netns exec %[1]s nft 'table netdev own { chain out { type filter hook egress device eth0 priority 0; fwd to own; }; }'`, workload))
	if reach(env.T.Context()) == nil {
		env.T.Errorf("a frame of %s skipped its source guard", workload)
	}
	env.Sh(h, "ip netns exec "+workload+" nft delete table netdev own")
	env.WaitFor(SlowTimeout, workload+" reaches "+to.Name+" again", reach)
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
