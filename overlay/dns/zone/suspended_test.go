package zone

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// A suspended node's workloads lose only the names that other workloads have too.
func TestSuspensionKeepsTheLastAnswer(t *testing.T) {
	silent, live := netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("10.0.0.3")
	network := Network{Claims: []*overlay.Claim{
		{Record: overlay.Record{Endpoint: "1", Owner: "silent", Workload: "db", Names: []string{"sql", "shared"}, IPs: []netip.Addr{silent}}},
		{Record: overlay.Record{Endpoint: "2", Owner: "live", Workload: "web", Names: []string{"shared"}, IPs: []netip.Addr{live}}},
	}}
	network.ID, network.Name = "n", "blue"
	network.Subnets = []overlay.Subnet{{Prefix: netip.MustParsePrefix("10.0.0.0/24")}}
	in := Input{Self: "self", Networks: []Network{network}, Suspended: map[overlay.NodeID]bool{"silent": true}}
	client := (*Table)(nil).Next(in).HostClient("n")

	for name, want := range map[string]netip.Addr{"db": silent, "sql.blue": silent, "shared": live} {
		if got, _ := client.Addrs(name); len(got) != 1 || got[0] != want {
			t.Errorf("%s resolves to %v, want %v", name, got, want)
		}
	}
	if got, _ := client.Names(silent); fmt.Sprint(got) != "[db.blue.heddle.internal]" {
		t.Errorf("the names of %s are %v", silent, got)
	}
}
