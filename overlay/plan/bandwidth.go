package plan

import (
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// ShaperName returns the name of the ifb device that limits what an endpoint sends.
func ShaperName(id overlay.EndpointID) string {
	return "out" + strings.TrimPrefix(PortName(id), PortName(""))
}

func shaper(l overlay.Limit, mtu int) datapath.Shaper {
	return datapath.NewShaper(uint64(l.Rate)/8, l.Burst, mtu)
}

// addOutboundShaper adds the ifb device of an endpoint that has an outbound limit, and returns its
// name, or else "". A qdisc shapes only what a link transmits, and the link that transmits the
// workload's frames is under the workload's control.
func addOutboundShaper(c *datapath.Config, ns datapath.NS, mtu int, e Endpoint) string {
	if e.Bandwidth.Out.Rate == 0 {
		return ""
	}

	c.Links = append(c.Links, datapath.Link{
		NS: ns, Name: ShaperName(e.ID), Owner: datapath.Owner(e.ID), Kind: datapath.IFB,
		MAC: portMAC(e), MTU: mtu, Shaper: shaper(e.Bandwidth.Out, mtu),
	})
	return ShaperName(e.ID)
}
