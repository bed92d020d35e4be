// Package capacity reads how full the kernel tables are that the data path needs (conntrack, the
// neighbor tables and the eBPF maps), for the metrics and for `heddle doctor`.
package capacity

import (
	"cmp"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
)

// Usage describes all tables. Those that cannot be read are missing.
type Usage struct {
	Conntrack []Conntrack // sorted by namespace, so the host's is first
	Neighbors []Neighbors
	Maps      []Map

	NATFailures []NATFailures // from a NATHistory
}

// Conntrack is the usage of the conntrack table in one namespace.
type Conntrack struct {
	hostinfo.ConntrackTable
	NS         datapath.NS
	IsWorkload bool
}

// Neighbors is the usage of one address family's neighbor table, which all namespaces share.
type Neighbors struct {
	IPv6      bool
	Limit     int
	InUse     int // excludes heddle's permanent entries, which do not count towards Limit
	Potential int // added if every local workload contacted every address in its networks
}

// Family returns "ipv4" or "ipv6".
func (n Neighbors) Family() string {
	if n.IPv6 {
		return "ipv6"
	}
	return "ipv4"
}

// Map is the usage of an eBPF map. Entries includes those that do not fit.
type Map struct {
	Name           string
	Entries, Limit int
}

// Kernel provides the kernel's statistics.
type Kernel interface {
	ConntrackTable(datapath.NS) (hostinfo.ConntrackTable, error)
	NeighborTables() ([]hostinfo.NeighborTable, error)
}

// MapOwner is a component that fills eBPF maps.
type MapOwner interface {
	EachMap(func(name string, entries, limit int))
}

// Read returns the usage of the tables that a desired state depends on. desired may be nil.
func Read(k Kernel, desired *datapath.Config, owners ...MapOwner) Usage {
	desired = cmp.Or(desired, &datapath.Config{})
	u := Usage{Conntrack: readConntrack(k, desired), Neighbors: readNeighbors(k, desired)}
	for _, owner := range owners {
		owner.EachMap(func(name string, entries, limit int) {
			u.Maps = append(u.Maps, Map{Name: name, Entries: entries, Limit: limit})
		})
	}
	return u
}

func readConntrack(k Kernel, desired *datapath.Config) (all []Conntrack) {
	isWorkload := map[datapath.NS]bool{}
	for _, l := range desired.Links {
		isWorkload[l.NS], isWorkload[l.Peer.NS] = true, true
	}
	for _, n := range desired.Namespaces {
		isWorkload[n.NS()] = n.IsWorkload()
	}
	isWorkload[datapath.NS{}] = false

	byPath := func(a, b datapath.NS) int { return cmp.Compare(a.Path, b.Path) }
	for _, ns := range slices.SortedFunc(maps.Keys(isWorkload), byPath) {
		if table, err := k.ConntrackTable(ns); err == nil {
			all = append(all, Conntrack{ConntrackTable: table, NS: ns, IsWorkload: isWorkload[ns]})
		}
	}
	return all
}

// readNeighbors returns the usage of the neighbor tables. The worst case assumes that each workload
// adds an entry for every address in its networks.
func readNeighbors(k Kernel, desired *datapath.Config) (usage []Neighbors) {
	tables, err := k.NeighborTables()
	if err != nil {
		return nil
	}

	bridgePorts := map[datapath.NS]int{}
	for _, l := range desired.Links {
		if l.Kind == datapath.Veth && l.Master != "" {
			bridgePorts[l.NS]++
		}
	}

	for _, table := range tables {
		var permanent, potential int
		for n := range desired.AllNeighbors() {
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
