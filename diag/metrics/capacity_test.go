package metrics

import (
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/diag/capacity"
)

func sampleCapacity(failed uint64) capacity.Usage {
	table := func(entries int) hostinfo.ConntrackTable {
		return hostinfo.ConntrackTable{Entries: entries, Limit: 1000, InsertFailed: failed}
	}
	return capacity.Usage{
		Conntrack: []capacity.Conntrack{
			{ConntrackTable: table(5)},
			{ConntrackTable: table(700), NS: datapath.NS{Path: "/run/netns/db"}, IsWorkload: true},
			{ConntrackTable: table(900), NS: datapath.NS{Path: "/run/netns/heddle-b1"}},
			{ConntrackTable: table(20), NS: datapath.NS{Path: "/run/netns/web"}, IsWorkload: true},
		},
		Neighbors: []capacity.Neighbors{{IPv6: true, InUse: 3, Limit: 1024}},
		Maps:      []capacity.Map{{Name: "sources", Entries: 2, Limit: 16}},
	}
}

func TestCapacity(t *testing.T) {
	f := &fake{natFailures: 10}
	m := New(f.node)
	m.Begin()
	f.natFailures = 13
	expect(t, read(t, m.Handler()),
		`heddle_conntrack_entries{netns="host"} 5`,
		`heddle_conntrack_entries{netns="heddle-b1"} 900`,
		`heddle_conntrack_entries{netns="workloads"} 700`,
		`heddle_conntrack_entries_limit 1000`,
		`heddle_nat_failed_packets_total{netns="host"} 3`,
		`heddle_nat_failed_packets_total{netns="workloads"} 6`,
		`heddle_neighbor_entries{family="ipv6"} 3`, `heddle_neighbor_entries_limit{family="ipv6"} 1024`,
		`heddle_bpf_map_entries{map="sources"} 2`, `heddle_bpf_map_entries_limit{map="sources"} 16`,
	)
}
