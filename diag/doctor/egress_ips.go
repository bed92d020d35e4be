//go:build linux

package doctor

import (
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
)

// EgressIP is the state of an egress IP in one of this node's networks.
type EgressIP struct {
	Name      string
	NoGateway bool
	Missing   netip.Addr // an address that this node, its fixed gateway, does not have
}

// egressIPs returns the egress IPs that this node has rules for.
func (kr kernelReader) egressIPs(state overlay.ClusterState) (all []EgressIP) {
	isHostAddress := hostAddresses()
	for _, e := range state.EgressIPs {
		rules := kr.egressRules(e)
		if len(rules) == 0 {
			continue
		}

		status := EgressIP{Name: e.Name}
		for _, r := range rules {
			if r.Action == datapath.EgressDrop {
				status.NoGateway = true
			}
			isFixedGateway := r.Inner.IsValid() && e.Node != ""
			if addr, _ := e.Address(r.To.Addr().Is4()); isFixedGateway && !isHostAddress(addr) {
				status.Missing = addr
			}
		}
		all = append(all, status)
	}
	return all
}

// egressRules returns the desired rules of an egress IP in all of this node's networks.
func (kr kernelReader) egressRules(e overlay.EgressIP) (rules []datapath.EgressRule) {
	for _, table := range datapath.TablesOf[datapath.EgressIPs](kr.desired) {
		for _, r := range table.Rules {
			if r.Number == e.Number {
				rules = append(rules, r)
			}
		}
	}
	return rules
}

func egressIPs(k Kernel) (out findings) {
	const name = "egress IPs"
	if len(k.EgressIPs) == 0 {
		return nil
	}

	for _, e := range k.EgressIPs {
		if e.NoGateway {
			out.add(name, overlay.Problem, "heddle egress inspect "+shell.Quote(e.Name),
				"egress IP %s has no gateway, so its traffic is dropped", e.Name)
		}
		if e.Missing.IsValid() {
			out.add(name, overlay.Problem, "",
				"this node is the gateway of egress IP %s, but no interface has the address %s; behind a cloud's NAT, use the private address that maps to it",
				e.Name, e.Missing)
		}
	}
	return out.orGood(name, "each has a gateway")
}
