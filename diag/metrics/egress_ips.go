package metrics

var (
	egressAvailable = gauge("egress_ip_available",
		"Whether this node knows a gateway for an egress IP. Without one, the selected traffic is dropped.",
		"name")
	egressGateway = gauge("egress_ip_gateway", "Whether this node is the gateway of an egress IP.", "name")
)

// readEgressIPs collects the metrics of the cluster's egress IPs.
func (r *scrape) readEgressIPs(n Node) {
	state := n.Member.ClusterState
	for _, e := range state.EgressIPs {
		available, isGateway := true, false
		for _, ipv4 := range []bool{true, false} {
			if _, served := e.Address(ipv4); !served {
				continue
			}
			gateway := state.Gateway(e, ipv4, n.Member.NodeRecord)
			available = available && gateway != ""
			isGateway = isGateway || gateway == n.Self
		}

		r.add(egressAvailable, boolValue(available), e.Name)
		r.add(egressGateway, boolValue(isGateway), e.Name)
	}
}
