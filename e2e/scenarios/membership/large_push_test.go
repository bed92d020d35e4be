//go:build linux

package membership

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// snmpCounter returns a counter of a host's IPv4 stack, such as "Tcp:" and "ActiveOpens".
func snmpCounter(env harness.Env, h *lab.Host, protocol, name string) int {
	env.T.Helper()
	out, err := h.Output(env.T.Context(), "grep", "^"+protocol, "/proc/net/snmp")
	env.Must(err)
	names, values, _ := strings.Cut(out, "\n")
	n, err := strconv.Atoi(strings.Fields(values)[slices.Index(strings.Fields(names), name)])
	env.Must(err)
	return n
}

// Attaches with many labels reach the other nodes without connections or IP fragments, also while the
// node's lease is being extended.
func TestLabelledAttachesOpenNoConnections(t *testing.T) {
	harness.Parallel(t)
	const attaches = 12
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 3})
	sender := env.Host(1)
	network := env.CreateNetwork(sender)
	for _, h := range env.Hosts() {
		env.Attach(h, "first", network)
	}

	opened := snmpCounter(env, sender, "Tcp:", "ActiveOpens")
	fragments := snmpCounter(env, sender, "Ip:", "FragCreates")
	var last cluster.Endpoint
	for i := range attaches {
		count := 8 // 2 KiB, as much as is copied from a container
		if i == attaches-1 {
			count = 58 // nearly the largest record
		}
		var flags []string
		for label := range count {
			flags = append(flags, "--label", fmt.Sprintf("key%d=%s", label, strings.Repeat("x", 250)))
		}
		last = env.Attach(sender, fmt.Sprint("labelled", i), network, flags...)
	}

	// A stream to each peer would be 36 connections. memberlist opens one every 30 seconds.
	opened = snmpCounter(env, sender, "Tcp:", "ActiveOpens") - opened
	fragments = snmpCounter(env, sender, "Ip:", "FragCreates") - fragments
	t.Logf("%d attaches: %d connections, %d fragments", attaches, opened, fragments)
	if opened >= attaches/2 || fragments > 0 {
		t.Error("want only background connections, and no fragments")
	}
	for _, h := range env.Hosts()[1:] {
		env.CheckReachable(h, "first", last)
	}
}
