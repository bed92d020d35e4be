package hostinfo

import (
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
)

// SourceFor returns the source address of a namespace's traffic to a destination. It returns the
// zero value if there is no route, or the namespace is gone.
func (h *Host) SourceFor(ns datapath.NS, to netip.Addr) netip.Addr {
	c, err := h.open(ns)
	if err != nil {
		return netip.Addr{}
	}
	defer c.Close()

	r, _ := c.RouteTo(to)
	return r.Source
}
