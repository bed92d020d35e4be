package datapath

import (
	"net/netip"
	"testing"
)

// A gateway that has not fetched all records keeps the remote workloads that it knew, but applies
// every other change at once.
func TestPartialEgressIPs(t *testing.T) {
	local := EgressWorkload{MAC: MAC{2}, Selected: []uint8{1}}
	remote := EgressWorkload{IPs: []netip.Addr{netip.MustParseAddr("10.0.0.3")}, Selected: []uint8{1}}
	rules := []EgressRule{{Number: 1, Action: EgressTranslate}}
	installed := EgressIPs{Rules: rules, Workloads: []EgressWorkload{local, remote}}
	for name, tt := range map[string]struct {
		want EgressIPs
		ops  int
	}{
		"a remote workload is unknown": {EgressIPs{Partial: true, Rules: rules, Workloads: []EgressWorkload{local}}, 0},
		"a remote workload is gone":    {EgressIPs{Rules: rules, Workloads: []EgressWorkload{local}}, 1},
		"a local workload is new":      {EgressIPs{Partial: true, Rules: rules, Workloads: []EgressWorkload{local, {MAC: MAC{4}}}}, 1},
		"an egress IP is new":          {EgressIPs{Partial: true, Rules: append(rules, EgressRule{Number: 2}), Workloads: installed.Workloads}, 1},
	} {
		have := &State{EgressIPs: map[NS]string{{}: installed.Digest()}}
		if ops := Diff(have, &Config{EgressIPs: []EgressIPs{tt.want}}); len(ops) != tt.ops {
			t.Errorf("%s: got operations %v, want %d", name, ops, tt.ops)
		}
	}
}
