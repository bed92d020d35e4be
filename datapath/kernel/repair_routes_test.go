package kernel

import (
	"testing"

	"github.com/heddle-net/heddle/datapath/datapathtest"
)

// A workload's addresses and routes are repaired on their notification, whether or not heddle
// created its namespace.
func TestWorkloadAddressesAndRoutesAreRepaired(t *testing.T) {
	n := newNode(t)
	container := n.Workload(t, "w1")
	b, err := n.OpenBalancer(container) // as the load balancer's loop does
	must(t, err)
	b.Close()
	n.o.Endpoints = []datapathtest.Endpoint{{N: 1, NS: container}, {N: 2, NetnsName: "made"}}
	c := n.o.WithEgress()
	must(t, n.loop.Wait(t.Context(), n.loop.Set(c), "n1", "endpoint1", "endpoint2"))
	for i, path := range []string{container.Path, n.dir.Path("made")} {
		e := n.o.Endpoints[i]
		for _, damage := range []string{
			"route del default",
			"-6 route del default",
			"route replace default via 10.64.0.99 metric 1000",
			"route del 10.64.0.0/16",
			"-6 route del fd00:64::/64",
			"addr del " + e.IPv4().String() + "/16 dev eth0",
			"addr del " + e.IPv6().String() + "/64 dev eth0",
		} {
			run(t, path, "sh", "-c", "ip "+damage)
			n.waitForSync(t, "the repair of `ip "+damage+"` in "+path, &c)
		}
	}
}
