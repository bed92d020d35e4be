//go:build linux

package doctor

import (
	"fmt"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// Neighbors is the usage of one address family's neighbor table, which all namespaces share.
type Neighbors struct {
	IPv6      bool
	Limit     int
	InUse     int // excludes heddle's permanent entries, which do not count towards Limit
	Potential int // added if every local workload contacted every address in its networks
}

// neighbors returns the usage of the neighbor tables. The worst case assumes that each workload
// adds an entry for every address in its networks.
func (kr kernelReader) neighbors() (usage []Neighbors) {
	tables, err := kr.kernel.NeighborTables()
	if err != nil {
		return nil
	}

	bridgePorts := map[datapath.NS]int{}
	for _, l := range kr.desired.Links {
		if l.Kind == datapath.Veth && l.Master != "" {
			bridgePorts[l.NS]++
		}
	}

	for _, table := range tables {
		var permanent, potential int
		for n := range kr.desired.AllNeighbors() {
			if n.IP.Is6() == table.Six {
				permanent++
				potential += bridgePorts[n.NS]
			}
		}
		usage = append(usage, Neighbors{
			IPv6:      table.Six,
			Limit:     table.Limit,
			InUse:     max(0, table.Entries-permanent),
			Potential: potential,
		})
	}
	return usage
}

func neighbors(k Kernel) (out findings) {
	for _, n := range k.Neighbors {
		name := "neighbours IPv4"
		if n.IPv6 {
			name = "neighbours IPv6"
		}

		isNearlyFull := n.InUse*10 >= n.Limit*9
		switch {
		case isNearlyFull:
			out.add(name, overlay.Problem, n.raiseLimitCommand(),
				"%d of %d entries in use across all namespaces: workloads lose connectivity when the table is full",
				n.InUse, n.Limit)
		case n.InUse+n.Potential > n.Limit:
			out.add(name, overlay.Warning, n.raiseLimitCommand(),
				"%d entries in use, and up to %d more if local workloads contact all their peers: that exceeds the limit of %d, which all namespaces share",
				n.InUse, n.Potential, n.Limit)
		default:
			out.add(name, overlay.Good, "", "%d of %d entries in use; local workloads can add up to %d",
				n.InUse, n.Limit, n.Potential)
		}
	}
	return out
}

// raiseLimitCommand returns the command that makes room for twice the worst case.
func (n Neighbors) raiseLimitCommand() string {
	family := "ipv4"
	if n.IPv6 {
		family = "ipv6"
	}
	limit := 1024 // the kernel's default
	for limit < 2*(n.InUse+n.Potential) {
		limit *= 2
	}
	return fmt.Sprintf("sysctl -w net.%s.neigh.default.gc_thresh3=%d net.%s.neigh.default.gc_thresh2=%d",
		family, limit, family, limit/2)
}
