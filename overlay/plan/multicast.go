package plan

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
)

// addMulticast makes an overlay flood multicast and broadcast frames by head-end replication. c must
// already have the network's VXLAN device.
func addMulticast(c *datapath.Config, n Network) {
	ns, owner := datapath.Namespace{Name: n.NamespaceName()}.NS(), datapath.Owner(n.ID)
	c.PutTable(datapath.Multicast{NS: ns, Owner: owner, Device: DeviceName, Rate: uint32(n.MulticastRate())})

	device := slices.IndexFunc(c.Links, func(l datapath.Link) bool { return l.NS == ns && l.Name == DeviceName })
	c.Links[device].Port.BroadcastFlood, c.Links[device].Port.MulticastFlood = true, true
}

// floodEntries returns the destinations of flooded frames, given the VTEPs of the remote endpoints.
// Only nodes with an endpoint get a copy, because another participant may have no VXLAN device.
func (in *remoteInputs) floodEntries(vteps []netip.Addr) (all []datapath.FDBEntry) {
	if !in.floods {
		return nil
	}
	slices.SortFunc(vteps, netip.Addr.Compare)
	for _, vtep := range vteps {
		all = append(all, datapath.FDBEntry{NS: in.ns, Link: DeviceName, VTEP: vtep, Owner: in.network})
	}
	return all
}
