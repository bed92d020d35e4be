package kernel

import (
	"fmt"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

// oversized returns p with rules and members that need more entries than a policy may have.
func oversized(p datapath.Policy) datapath.Policy {
	s := p.PolicySpec
	all := []datapath.Selector{{Kind: datapath.SelectTag, Name: "all"}}
	s.Rules = []datapath.PolicyRule{{From: all, To: all, Ports: []datapath.PortRange{{}}}}
	s.Members = nil
	for i := range 2000 {
		own := []datapath.Selector{{Kind: datapath.SelectTag, Name: fmt.Sprint("t", i)}}
		s.Rules = append(s.Rules, datapath.PolicyRule{From: own, To: own})
		s.Members = append(s.Members, datapath.PolicyMember{Tags: []string{"all", own[0].Name}, Port: "port"})
	}
	return datapath.NewPolicy(s)
}

// A node that cannot install a policy passes no traffic of the network, until it has a policy that
// it can install, or none.
func TestRefusedPolicyFailsClosed(t *testing.T) {
	withAndWithoutFastPath(t, func(t *testing.T, fast bool) {
		l := newPolicyLab(t, fast, 3, 1)
		n, w := l.nodes[0], l.workloads
		checkOpen := func(want bool) {
			t.Helper()
			check(t, try(w[0], w[2], want, 80, "tcp", "udp"), try(w[1], w[0], want, 80, "tcp", "udp"),
				try(w[0], l.outside, want, 80, "tcp", "udp"), try(l.outside, l.hosts[0], want, firstPublished, "udp"),
				try(l.outside, l.hosts[0], true, 80, "udp"))
		}
		refuse := func() {
			t.Helper()
			network := l.network
			l.network = network.WithPolicy(allow(t), 1)
			c := l.config(0)
			l.network = network

			policy := oversized(datapath.TablesOf[datapath.Policy](&c)[0])
			c.PutTable(policy)
			err := n.loop.Wait(t.Context(), n.loop.Set(c), policy.Owner)
			if datapath.FaultOf(err) != datapath.Blocked {
				t.Fatalf("got %v, want the network blocked", err)
			}
			n.fast.Update()
			must(t, n.fast.Sync(t.Context()))
		}

		refuse() // as the first policy
		checkOpen(false)
		l.apply(t, nil)
		checkOpen(true)

		open := allow(t, "* *", "* outside", "outside *")
		l.apply(t, open)
		refuse()
		checkOpen(false)
		l.apply(t, open)
		checkOpen(true)
	})
}

// A kernel that cannot filter bridges blocks a network by taking its bridge down.
func TestStoppedBridgeIsRestored(t *testing.T) {
	l := newPolicyLab(t, false, 3, 1)
	n, w := l.nodes[0], l.workloads
	n.stop()
	must(t, n.stopBridges(l.ns()))
	check(t, try(w[0], w[2], false, 80, "udp"), try(w[1], w[0], false, 80, "udp"), try(w[1], l.outside, true, 80, "udp"))

	n.node = startNode(t, n.host, n.o)
	must(t, n.loop.Wait(t.Context(), n.loop.Set(l.config(0)), datapath.Owner(l.network.ID)))
	check(t, try(w[0], w[2], true, 80, "udp"), try(w[1], w[0], true, 80, "udp"), try(w[0], l.outside, true, 80, "udp"))
}
