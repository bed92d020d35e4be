package plan

import (
	"cmp"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

// addGuestBalancers adds a balancer to the namespace of each network that has local virtual machines,
// which have no namespace of their own (decision 44).
func addGuestBalancers(c *datapath.Config, v View) {
	guests := map[overlay.NetworkID][]Endpoint{}
	for i := range v.Local {
		if e := &v.Local[i]; e.Namespace.IsVM() {
			guests[e.Network] = append(guests[e.Network], *e)
		}
	}

	for i := range c.Namespaces {
		namespace := &c.Namespaces[i]
		id := overlay.NetworkID(namespace.Owner)
		if len(guests[id]) == 0 {
			continue
		}
		slices.SortFunc(guests[id], func(a, b Endpoint) int { return cmp.Compare(a.ID, b.ID) })

		// The guests share the rules, and so the backend that affinity picks for the first.
		c.Balancers = append(c.Balancers, datapath.Balancer{
			NS: namespace.NS(), PerPacket: true, Networks: v.Networks[id].appendVIPs(nil, &guests[id][0]),
		})
		if len(v.Networks[id].VIPs) == 0 { // it still ends the connections to the last one
			continue
		}

		gateway, _ := datapath.TableIn[datapath.Gateway](c, namespace.NS())
		gateway.Guests.GatewayMAC = GatewayMAC
		for _, e := range guests[id] {
			gateway.Guests.Add(datapath.MAC(e.MAC), e.IPs...)
		}
		c.PutTable(gateway)
		namespace.Forwards = true

		routeGuests(c, namespace.NS(), v.Networks[id])
	}
}

// routeGuests adds the addresses that attract the guests' packets for virtual IPs to the network's
// namespace, and the routes from there onto its bridge.
func routeGuests(c *datapath.Config, ns datapath.NS, n Network) {
	owner := datapath.Owner(n.ID)
	for _, vip := range n.VIPs {
		for _, a := range vip.Addrs { // so that the gateway answers ARP and neighbor solicitations
			c.Addresses = append(c.Addresses, datapath.Address{
				NS: ns, Link: BridgeName, Prefix: hostPrefix(a), Owner: owner,
			})
		}
	}

	if !slices.ContainsFunc(n.Services, func(s *services.Service) bool { return s.Ingress() }) {
		return
	}
	// The main table's routes to the backends of published ports bypass the bridge, which must see
	// a request in order to divert its replies.
	for _, s := range n.Subnets {
		rule := datapath.Rule{Owner: owner, RuleKey: datapath.RuleKey{
			NS: ns, IPv6: s.Prefix.Addr().Is6(), Mark: datapath.GuestMark,
		}}
		if !slices.Contains(c.Rules, rule) {
			c.Rules = append(c.Rules, rule)
		}
		c.Routes = append(c.Routes, datapath.Route{
			NS: ns, Link: BridgeName, Prefix: s.Prefix, Mark: datapath.GuestMark,
			Metric: routeMetric, Owner: owner,
		})
	}
}
