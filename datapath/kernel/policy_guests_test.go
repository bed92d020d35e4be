package kernel

import (
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay/plan"
)

// guestLab has a virtual machine that may call its backends, which may not call it.
type guestLab struct {
	*policyLab
	guest, neighbor *party // two virtual machines on the first node
	backend         *party // in the guest's subnet, on the second node
	farBackend      *party // on the second node, in the second subnet if there is one
}

func newGuestLab(t *testing.T, subnets int) guestLab {
	l := newPolicyLab(t, false, 6, subnets)
	w := l.workloads
	w[0].tags, w[4].tags, w[1].tags, w[3].tags = []string{"admin"}, []string{"db"}, []string{"web"}, []string{"web"}
	l.guests = []*party{w[0], w[4], w[5]} // the last one gives the second node its table of pairs
	return guestLab{policyLab: l, guest: w[0], neighbor: w[4], backend: w[1], farBackend: w[3]}
}

// guestsOn returns the virtual machines of a node.
func (l *policyLab) guestsOn(node int) datapath.Guests {
	g := datapath.Guests{GatewayMAC: plan.GatewayMAC}
	for _, w := range l.guests {
		if w.node == node {
			g.Add(datapath.MAC(w.endpoint.MAC), w.addrs[:]...)
		}
	}
	return g
}

// addPair makes a node remember that a guest has reached a backend through a virtual IP.
func (l *policyLab) addPair(t *testing.T, node int, backend, guest *party) {
	t.Helper()
	for i, set := range []string{"pairs4", "pairs6"} {
		l.nft(t, node, fmt.Sprintf("add element bridge heddle-guests %s { %s . %s }", set, backend.addrs[i], guest.addrs[i]))
	}
}

func (l guestLab) forgetPairs(t *testing.T) {
	for node := range l.nodes {
		l.nft(t, node, "flush set bridge heddle-guests pairs4; flush set bridge heddle-guests pairs6")
	}
}

// A backend that a virtual machine has used can reply to it, but cannot send it other UDP datagrams.
func TestPolicyIsOneWayForGuests(t *testing.T) {
	for _, subnets := range []int{1, 2} {
		// Other nodes send the packets for the backend of an ingress port to its node's router.
		for _, ingress := range []bool{false, true} {
			t.Run(fmt.Sprintf("subnets=%d,ingress=%t", subnets, ingress), func(t *testing.T) {
				testOneWayForGuests(t, subnets, ingress)
			})
		}
	}
}

func testOneWayForGuests(t *testing.T, subnets int, ingress bool) {
	l := newGuestLab(t, subnets)
	l.guest.noIngress = !ingress
	l.apply(t, allow(t, "tag:admin tag:web", "tag:web tag:db"))

	for _, c := range []struct {
		name string
		test func(*testing.T)
	}{
		{"diverted", l.testDiverted},
		{"after a migration", l.testAfterMigration},
		{"through the gateway", l.testThroughGateway},
		{"to another MAC", l.testToAnotherMAC},
	} {
		l.forgetPairs(t)
		t.Run(c.name, c.test)
	}
}

func (l guestLab) checkOneWay(t *testing.T, backend *party) {
	t.Helper()
	fragmented := try(l.guest, backend, true, 80, "udp")
	fragmented[0].size, fragmented[1].size = 4000, 4000
	check(t, fragmented, try(l.guest, backend, true, 80, "tcp", "udp", "icmp"), try(backend, l.guest, false, 80, "tcp", "udp", "icmp"))
}

func (l guestLab) testDiverted(t *testing.T) {
	node := l.guest.node
	l.nft(t, node, "add table inet witness; add chain inet witness forward { type filter hook forward priority 0; }")
	defer l.nft(t, node, "delete table inet witness")
	for i, family := range []string{"ip", "ip6"} {
		l.nft(t, node, fmt.Sprintf("add rule inet witness forward %s saddr %s counter", family, l.backend.addrs[i]))
	}

	for _, backend := range []*party{l.backend, l.farBackend} {
		l.addPair(t, node, backend, l.guest)
		l.checkOneWay(t, backend)
	}
	// Within a subnet, the node routes only what the bridge diverts.
	if counters := l.nft(t, node, "list table inet witness"); strings.Contains(counters, "packets 0 ") {
		t.Errorf("the backend's replies were not diverted:\n%s", counters)
	}
}

// The backend's node still has the pair from the time when it ran the guest.
func (l guestLab) testAfterMigration(t *testing.T) {
	for _, node := range []int{l.backend.node, l.guest.node} {
		l.addPair(t, node, l.backend, l.guest)
		l.checkOneWay(t, l.backend)
	}
}

func (l guestLab) testThroughGateway(t *testing.T) {
	l.addPair(t, l.guest.node, l.backend, l.guest)
	for i, addr := range l.guest.addrs {
		ip(t, l.backend.path, "route", "add", addr.String(), "via", l.network.Subnets[i].Gateway.String())
		defer ip(t, l.backend.path, "route", "del", addr.String())
	}
	check(t, try(l.backend, l.neighbor, true, 80, "udp"), try(l.backend, l.guest, false, 80, "udp"))
}

// The bridge judges a frame by its MACs, and so allows one for the neighbor.
func (l guestLab) testToAnotherMAC(t *testing.T) {
	l.addPair(t, l.guest.node, l.backend, l.guest)
	for _, addr := range l.guest.addrs {
		ip(t, l.backend.path, "neigh", "replace", addr.String(), "lladdr", l.neighbor.endpoint.MAC.String(), "dev", "eth0")
		defer ip(t, l.backend.path, "neigh", "del", addr.String(), "dev", "eth0")
	}
	check(t, try(l.backend, l.neighbor, true, 80, "udp"), try(l.backend, l.guest, false, 80, "udp"))
}
