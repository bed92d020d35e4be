package metrics

import (
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/plan"
)

var limitDropped = counter("network_rate_limited_packets",
	"Packets that this node dropped because a workload exceeded a limit: \"in\" and \"out\" for its bandwidth limits, \"multicast\" for the network's multicast rate.",
	"network", "limit")

// readLimits collects the drop counters of a network's bandwidth limits and multicast rate limit, if
// it has any.
func readLimits(k Kernel, ns datapath.NS, c agent.Counts, t *totals) {
	collect := func(read func(datapath.NS) (map[string]uint64, error), limitOf func(link string) string) {
		dropped, err := read(ns)
		if err != nil {
			t.keep(ns.Path)
			return
		}
		for link, n := range dropped {
			limit := limitOf(link)
			t.add(source{location: ns.Path, name: link + " " + limit, family: limitDropped}, n, c.Network.Name, limit)
		}
	}

	if c.Network.HasMulticast() {
		// Start the series at 0, since a port has no counter before its first drop.
		t.add(source{location: ns.Path, name: "multicast", family: limitDropped}, 0, c.Network.Name, "multicast")
		collect(k.MulticastDropped, func(string) string { return "multicast" })
	}
	if c.Limited {
		collect(k.ShaperDropped, shapedDirection)
	}
}

// shapedDirection returns the direction, seen from the workload, of the traffic that a link shapes.
func shapedDirection(link string) string {
	if strings.HasPrefix(link, plan.PortName("")) {
		return "in"
	}
	return "out"
}
