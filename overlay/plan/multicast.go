package plan

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
)

// addMulticast makes an overlay flood multicast and broadcast frames by head-end replication. c must
// already have the network's VXLAN device and remote endpoints. Only nodes with an endpoint get a
// copy, because another participant may have no VXLAN device.
func addMulticast(c *datapath.Config, n Network) {
	ns, owner := datapath.Namespace{Name: n.NamespaceName()}.NS(), datapath.Owner(n.ID)
	c.PutTable(datapath.Multicast{NS: ns, Owner: owner, Device: DeviceName, Rate: uint32(n.MulticastRate())})

	device := slices.IndexFunc(c.Links, func(l datapath.Link) bool { return l.NS == ns && l.Name == DeviceName })
	c.Links[device].Port.BroadcastFlood, c.Links[device].Port.MulticastFlood = true, true

	var vteps []netip.Addr
	for _, entry := range c.FDB {
		if entry.NS != ns || entry.Link != DeviceName || entry.Owner == owner {
			continue
		}
		vteps = append(vteps, entry.VTEP)
		if n.IPv6 { // discovery protocols reply by unicast to the sender's link-local address
			c.Neighbors = append(c.Neighbors, datapath.Neighbor{
				NS: ns, Link: BridgeName, IP: entry.MAC.LinkLocal(), MAC: entry.MAC, Owner: entry.Owner,
			})
		}
	}

	slices.SortFunc(vteps, netip.Addr.Compare)
	for _, vtep := range slices.Compact(vteps) {
		c.FDB = append(c.FDB, datapath.FDBEntry{NS: ns, Link: DeviceName, VTEP: vtep, Owner: owner})
	}
}
