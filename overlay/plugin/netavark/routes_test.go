package netavark

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

func TestRouteTypes(t *testing.T) {
	for fields, want := range map[string]string{
		`"route_type":"blackhole"`:                             "reject [{6 10.7.0.0/16 100}], static [], metric 0",
		`"route_type":"prohibit","metric":0`:                   "reject [{8 10.7.0.0/16 0}], static [], metric 0",
		`"route_type":"unreachable","destination":"::/0"`:      "reject [{7 ::/0 100}], static [], metric 100",
		`"route_type":"unicast","gateway":"10.0.0.9"`:          "reject [], static [{10.7.0.0/16 10.0.0.9 0}]",
		`"route_type":"throw"`:                                 "is not supported",
		`"route_type":"blackhole","gateway":"10.0.0.9"`:        "cannot have a gateway",
		`"route_type":"blackhole","metric":-1`:                 "invalid route metric",
		`"route_type":"blackhole","destination":"10.7.0.1/16"`: "invalid route destination",
	} {
		var n network
		if err := json.Unmarshal([]byte(`{"routes":[{"destination":"10.7.0.0/16",`+fields+`}]}`), &n); err != nil {
			t.Fatal(err)
		}

		rejected, _ := n.rejectRoutes()
		routing, _ := n.routing()
		got := fmt.Sprintf("reject %v, static %v, metric %d", rejected, routing.Static, routing.Metric)
		if err := n.validate(); err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", fields, got, want)
		}
	}
}
