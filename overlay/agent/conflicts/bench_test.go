package conflicts

import (
	"fmt"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// BenchmarkChangeAmong10000 measures one change among 10,000 remote endpoints.
func BenchmarkChangeAmong10000(b *testing.B) {
	var m MACs
	var claims []*overlay.Claim
	for i := range 10_000 {
		claims = append(claims, &overlay.Claim{Record: overlay.Record{
			Endpoint: overlay.EndpointID(fmt.Sprintf("%032x", i)), Owner: other,
			MAC: overlay.MAC{2, 0, 0, 0, byte(i >> 8), byte(i)},
		}})
	}
	r := NewReport(self, &overlay.ClusterState{})
	at := 0
	for b.Loop() {
		at = (at + 7001) % len(claims)
		c := *claims[at]
		c.Record.MAC[1] ^= 1
		claims = slices.Clone(claims) // as the record table does
		claims[at] = &c
		m.Resolve(r, overlay.Network{}, claims, nil)
	}
}
