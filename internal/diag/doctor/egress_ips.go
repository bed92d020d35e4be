//go:build linux

package doctor

import (
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// EgressIP is the state of an egress IP in one of this node's networks.
type EgressIP struct {
	Name      string
	NoGateway bool
	Missing   netip.Addr // an address that this node, its fixed gateway, does not have
}

// egressIPs returns the egress IPs that this node has rules for.
func (x kernelReader) egressIPs(f overlay.ClusterState) (all []EgressIP) {
	isHostAddress := hostAddresses()
	for _, e := range f.EgressIPs {
		out, known := EgressIP{Name: e.Name}, false
		for _, table := range datapath.TablesOf[datapath.EgressIPs](x.want) {
			for _, r := range table.Rules {
				if r.Number != e.Number {
					continue
				}
				known, out.NoGateway = true, out.NoGateway || r.Action == datapath.EgressDrop
				if a, _ := e.Address(r.To.Addr().Is4()); r.Inner.IsValid() && e.Node != "" && !isHostAddress(a) {
					out.Missing = a
				}
			}
		}
		if known {
			all = append(all, out)
		}
	}
	return all
}

func egressIPs(k Kernel) (out findings) {
	const name = "egress IPs"
	if len(k.EgressIPs) == 0 {
		return nil
	}
	for _, e := range k.EgressIPs {
		if e.NoGateway {
			out.add(name, overlay.Problem, "heddle egress inspect "+e.Name, "egress IP %s has no gateway, so its traffic is dropped", e.Name)
		}
		if e.Missing.IsValid() {
			out.add(name, overlay.Problem, "", "this node is the gateway of egress IP %s, but no interface has the address %s; behind a cloud's NAT, use the private address that maps to it", e.Name, e.Missing)
		}
	}
	return out.orGood(name, "each has a gateway")
}
