package plan

import (
	"slices"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestDefaultRoutesNeverShareAMetric(t *testing.T) {
	for _, tt := range []struct{ requested, want []int }{
		{[]int{0, 0}, []int{routeMetric, routeMetric + 1}},
		{[]int{200, 0, 50}, []int{200, 101, 50}},
		{[]int{200, 200}, []int{200, 201}},
		{[]int{podmanMetric, 0}, []int{101, 102}},
	} {
		var endpoints []*Endpoint
		for rank, metric := range tt.requested {
			endpoints = append(endpoints, &Endpoint{Routing: overlay.Routing{Metric: metric}, rank: rank})
		}
		resolveRouting(endpoints)

		var got []int
		for _, e := range endpoints {
			got = append(got, e.routing.Metric)
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%v: got %v, want %v", tt.requested, got, tt.want)
		}
	}
}
