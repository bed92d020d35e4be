package conntrack

import (
	"fmt"

	"github.com/vishvananda/netlink/nl"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// ListMarked returns the flows in ns that have a connection mark.
func ListMarked(c *netlink.Conn, ns datapath.NS, mark uint32) (flows []Flow, err error) {
	if count, err := countFlows(c, ns); err != nil || count == 0 {
		return nil, err
	}

	const markMask = 21 // CTA_MARK_MASK
	request := Filter{}.request().BE32(nl.CTA_MARK, mark).BE32(markMask, ^uint32(0))
	err = c.Dump(request, func() { flows = nil }, func(m []byte) {
		if f, ok := parseFlow(m); ok {
			flows = append(flows, f)
		}
	})
	if err != nil {
		return nil, fmt.Errorf("failed to list conntrack entries in %s: %w", ns, err)
	}
	return flows, nil
}
