package docker

import (
	"context"
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
)

const maxHeldPorts = 1024 // each takes a file descriptor

// portsToHold returns the host TCP ports that forward to Docker containers. UDP ports are omitted,
// because a bound UDP socket is indistinguishable from an application that listens on the port.
func portsToHold(endpoints []overlay.Endpoint) map[netip.AddrPort]bool {
	ports := map[netip.AddrPort]bool{}
	for _, e := range endpoints {
		if e.Labels[LabelEndpoint] == "" || e.State == overlay.EndpointLost {
			continue
		}
		for v4, addr := range map[bool]netip.Prefix{true: e.IPv4, false: e.IPv6} {
			for _, p := range ofFamily(e.Publish, v4) {
				for i := 0; addr.IsValid() && p.Proto == "tcp" && i < p.Size() && len(ports) < maxHeldPorts; i++ {
					ports[netip.AddrPortFrom(p.Addr, p.Port+uint16(i))] = true
				}
			}
		}
	}
	return ports
}

// holdPorts makes the node hold the ports of the current endpoints, and no others. It reports
// whether the endpoints could be listed.
func (d *Driver) holdPorts(ctx context.Context) bool {
	d.holdMu.Lock()
	defer d.holdMu.Unlock()
	endpoints, err := d.node.Endpoints(ctx)
	if ctx.Err() == nil { // any other error means that the node has no endpoints
		d.node.HoldPorts(portsToHold(endpoints))
	}
	return err == nil
}
