package metrics

import (
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/plan"
)

var limitDropped = counter("network_rate_limited_packets", "Packets that this node dropped because a workload exceeded a limit: \"in\" and \"out\" for its bandwidth limits, \"multicast\" for the network's multicast rate.", "network", "limit")

// readLimits collects the drop counters of a network's bandwidth limits and multicast rate limit, if
// it has any.
func readLimits(k Kernel, ns datapath.NS, c agent.Counts, t *totals) {
	read := func(from func(datapath.NS) (map[string]uint64, error), limit func(link string) string) {
		dropped, err := from(ns)
		if err != nil {
			t.keep(ns.Path)
			return
		}
		for link, n := range dropped {
			t.add(source{ns.Path, link + " " + limit(link), limitDropped}, n, c.Network.Name, limit(link))
		}
	}
	if c.Network.HasMulticast() {
		// Start the series at 0, since a port has no counter before its first drop.
		t.add(source{ns.Path, "multicast", limitDropped}, 0, c.Network.Name, "multicast")
		read(k.MulticastDropped, func(string) string { return "multicast" })
	}
	if c.Limited {
		read(k.ShaperDropped, func(link string) string {
			if strings.HasPrefix(link, plan.PortName("")) {
				return "in"
			}
			return "out"
		})
	}
}
