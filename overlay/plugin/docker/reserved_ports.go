package docker

import (
	"context"
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
)

const maxReservedPorts = 1024 // each takes a file descriptor

// portsToReserve returns the host TCP ports that forward to Docker containers. UDP ports are
// omitted, because a bound UDP socket is indistinguishable from an application that listens on the
// port.
func portsToReserve(endpoints []overlay.Endpoint) map[netip.AddrPort]bool {
	ports := map[netip.AddrPort]bool{}
	for _, e := range endpoints {
		if e.Labels[LabelEndpoint] == "" || e.State == overlay.EndpointLost {
			continue
		}
		if e.IPv4.IsValid() {
			addTCPPorts(ports, ofFamily(e.Publish, true))
		}
		if e.IPv6.IsValid() {
			addTCPPorts(ports, ofFamily(e.Publish, false))
		}
	}
	return ports
}

// addTCPPorts adds the published TCP ports to a set, until it has maxReservedPorts.
func addTCPPorts(ports map[netip.AddrPort]bool, published []overlay.Publish) {
	for _, p := range published {
		if p.Proto != "tcp" {
			continue
		}
		for i := 0; i < p.Size() && len(ports) < maxReservedPorts; i++ {
			ports[netip.AddrPortFrom(p.Addr, p.Port+uint16(i))] = true
		}
	}
}

// reservePorts makes the node keep the ports of the current endpoints bound, and no others. It
// reports whether the endpoints could be listed.
func (d *Driver) reservePorts(ctx context.Context) bool {
	d.reservePortsMu.Lock()
	defer d.reservePortsMu.Unlock()

	endpoints, err := d.node.Endpoints(ctx)
	if ctx.Err() == nil { // any other error means that the node has no endpoints
		d.hooks.HoldPorts(portsToReserve(endpoints))
	}
	return err == nil
}
