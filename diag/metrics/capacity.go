package metrics

import "github.com/heddle-net/heddle/diag/capacity"

var (
	conntrackEntries = gauge("conntrack_entries",
		"Number of tracked connections in a network namespace: the \"host\", one of heddle's, or the fullest of the \"workloads\". `heddle doctor` names the network or workload.",
		"netns")
	conntrackLimit = gauge("conntrack_entries_limit",
		"Number of connections that each network namespace can track. Above it, new connections are dropped.")
	natFailures = counter("nat_failed_packets",
		"Packets that were dropped because NAT found no free source port, or rarely because two new connections clashed. This is conntrack's insert_failed.",
		"netns")

	neighborEntries = gauge("neighbor_entries",
		"Number of entries in the \"ipv4\" or \"ipv6\" neighbor table, which all namespaces share, without heddle's permanent ones.",
		"family")
	neighborLimit = gauge("neighbor_entries_limit",
		"Number of entries that a neighbor table can hold (gc_thresh3). Above it, packets to further addresses are dropped.",
		"family")

	mapEntries = gauge("bpf_map_entries",
		"Number of entries that heddle needs in one of its eBPF maps.",
		"map")
	mapLimit = gauge("bpf_map_entries_limit",
		"Number of entries that an eBPF map can hold. Above it, traffic takes a slower path.",
		"map")
)

// readCapacity collects how full the kernel's tables are.
func (r *scrape) readCapacity(u capacity.Usage, t *totals) {
	fullest := map[string]int{}
	for _, c := range u.Conntrack {
		label := c.NS.String()
		if c.IsWorkload { // a series for each would be replaced with every container
			label = "workloads"
		}
		fullest[label] = max(fullest[label], c.Entries)
		t.add(source{location: c.NS.Path, family: natFailures}, c.InsertFailed, label)
	}
	for label, entries := range fullest {
		r.add(conntrackEntries, float64(entries), label)
	}
	if len(u.Conntrack) > 0 && u.Conntrack[0].Limit > 0 {
		r.add(conntrackLimit, float64(u.Conntrack[0].Limit))
	}

	for _, n := range u.Neighbors {
		r.add(neighborEntries, float64(n.InUse), n.Family())
		r.add(neighborLimit, float64(n.Limit), n.Family())
	}
	for _, m := range u.Maps {
		r.add(mapEntries, float64(m.Entries), m.Name)
		r.add(mapLimit, float64(m.Limit), m.Name)
	}
}
