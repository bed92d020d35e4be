package kernel

import (
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/services"
)

// A callee in another subnet can reply to its caller, but cannot call it, even from an allowed port.
func TestPolicyIsOneWayBetweenSubnets(t *testing.T) {
	// The backends of ingress ports have their own routes. The caller is w0, and w3 is on another node.
	for _, backends := range []string{"", "w0", "w3", "w0 w3"} {
		t.Run("backends "+backends, func(t *testing.T) { testOneWayBetweenSubnets(t, backends) })
	}
}

func testOneWayBetweenSubnets(t *testing.T, backends string) {
	withAndWithoutFastPath(t, func(t *testing.T, fast bool) {
		l := newPolicyLab(t, fast, 4, 2)
		l.change = func(_ int, n *plan.Network) {
			n.Services = slices.DeleteFunc(n.Services, func(s *services.Service) bool { return !strings.Contains(backends, s.Name) })
		}
		admin, callees := l.workloads[0], l.workloads[2:]
		admin.tags, callees[0].tags, callees[1].tags = []string{"admin"}, []string{"web"}, []string{"web"}

		l.apply(t, allow(t, "tag:admin tag:web"))
		for _, web := range callees {
			fragmented := try(admin, web, true, 80, "udp")
			fragmented[0].size, fragmented[1].size = 4000, 4000
			check(t, fragmented, try(admin, web, true, 80, "tcp", "udp", "icmp"), try(web, admin, false, 80, "tcp", "udp", "icmp"))
		}

		l.apply(t, allow(t, "tag:admin tag:web 80/udp,7000/udp"))
		for _, web := range callees {
			posingAsReply := try(web, admin, false, 80, "udp")
			posingAsReply[0].fromPort, posingAsReply[1].fromPort = 7000, 7000
			check(t, posingAsReply, try(admin, web, true, 80, "udp"))
		}

		// The bridge diverts the frames of a backend that a virtual machine has used.
		l.guests = []*party{admin}
		l.apply(t, allow(t, "tag:admin tag:web"))
		l.addPair(t, admin.node, callees[0], admin)
		check(t, try(admin, callees[0], true, 80, "tcp", "udp"), try(callees[0], admin, false, 80, "udp"))
	})
}
