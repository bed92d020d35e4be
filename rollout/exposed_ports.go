package rollout

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/rollout/stack"
)

// noteExposedPorts names the ports that the host's firewall would close on a bridge. drivers has Docker's networks.
func (h *host) noteExposedPorts(ctx context.Context, drivers map[string]string) {
	var planned []overlay.Publish
	for _, s := range h.services {
		ports, key := stack.OwnPorts(h.project, s.Service)
		n := h.project.Networks[key]
		if !h.isDerived(key) && cmp.Or(drivers[n.Name], n.Driver) != "heddle" {
			ports = nil
		}
		if h.stack != nil {
			ports, n.IPv6 = append(ports, h.stack.Services[s.Name].Ports...), h.stack.Services[s.Name].HasIPv6
		}
		for _, p := range ports {
			if !n.IPv6 {
				p.Addr = cmp.Or(p.Addr, netip.IPv4Unspecified())
			}
			planned = append(planned, p)
		}
	}
	if len(planned) == 0 {
		return
	}

	findings, _ := h.heddle.ExposedPorts(ctx, planned) // the result is only a note
	for _, f := range findings {
		h.note(fmt.Sprintf("%s: note: %s; to close the rest, run as root there: %s", h.name(), f.Found, f.Mend))
	}
}
