package docker

import (
	"cmp"
	"context"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

type portMap struct {
	Proto       int // IP protocol number
	Port        uint16
	HostIP      string
	HostPort    uint16
	HostPortEnd uint16
}

// publish publishes a container's ports. The engine calls it for the networks that provide a
// default route. Since Docker 28 there may be one for IPv4 and one for IPv6, and each call lists
// all ports.
func (d *Driver) publish(ctx context.Context, r endpointRequest) (any, error) {
	ports, err := parsePortMap(r.Options.Ports)
	if err != nil {
		return nil, err
	}
	if len(ports) > 0 {
		defer d.holdPorts(ctx)
	}
	all, err := d.node.Endpoints(ctx)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(all, func(e overlay.Endpoint) bool {
		return e.Labels[LabelEndpoint] == r.EndpointID
	})
	if i < 0 {
		return nil, overlay.Errorf(overlay.NotFound,
			"endpoint %.12s is not attached; start the container again", r.EndpointID)
	}
	e, has := all[i], [2]bool{}
	split, v4 := r.Options.SplitGateways == true, e.IPv4.IsValid()
	for _, other := range all {
		if other.ID == e.ID || other.Namespace != e.Namespace || len(other.Publish) == 0 {
			continue
		}
		if split { // the other endpoint may have published both families until now
			if err := d.node.Publish(ctx, other.ID, ofFamily(other.Publish, !v4)); err != nil {
				return nil, err
			}
			continue
		}
		for i, ip := range []netip.Prefix{other.IPv4, other.IPv6} {
			has[i] = has[i] || ip.IsValid() && len(ofFamily(other.Publish, i == 0)) > 0
		}
	}
	switch {
	case split:
		ports = ofFamily(ports, v4)
	case has == [2]bool{false, true}:
		ports = ofFamily(ports, true)
	case has == [2]bool{true, false}:
		ports = ofFamily(ports, false)
	}
	if len(ports) == 0 && len(e.Publish) == 0 {
		return struct{}{}, nil
	}
	return struct{}{}, d.node.Publish(ctx, e.ID, ports)
}

// ofFamily returns the ports restricted to host addresses of one family.
func ofFamily(ports []overlay.Publish, v4 bool) (out []overlay.Publish) {
	for _, p := range ports {
		if !p.Addr.IsValid() {
			p.Addr = netip.IPv6Unspecified()
			if v4 {
				p.Addr = netip.IPv4Unspecified()
			}
		}
		if p.Addr.Is4() == v4 {
			out = append(out, p)
		}
	}
	return out
}

func (d *Driver) unpublish(ctx context.Context, r endpointRequest) (any, error) {
	e, exists, err := d.findEndpoint(ctx, r.EndpointID)
	if err != nil || !exists || len(e.Publish) == 0 {
		return struct{}{}, err
	}
	defer d.holdPorts(ctx)
	return struct{}{}, d.node.Publish(ctx, e.ID, nil)
}

// parsePortMap converts the engine's port map, which lists each port of a range separately.
func parsePortMap(all []portMap) (out []overlay.Publish, err error) {
	for _, m := range all {
		p := overlay.Publish{
			Port: m.HostPort, Target: m.Port,
			Proto: map[int]string{6: "tcp", 17: "udp", 132: "sctp"}[m.Proto],
		}
		if p.Proto == "" {
			return nil, overlay.Errorf(overlay.Unsupported,
				"cannot publish port %d with IP protocol %d; use tcp, udp or sctp", m.Port, m.Proto)
		}
		if m.HostPortEnd > m.HostPort {
			return nil, overlay.Errorf(overlay.Unsupported,
				"cannot choose a host port for container port %d from %d-%d; specify one host port, or omit it to get any free port", m.Port, m.HostPort,
				m.HostPortEnd)
		}
		if m.HostIP != "" {
			if p.Addr, err = overlay.ParseAddr("--publish", m.HostIP); err != nil {
				return nil, err
			}
		}
		out = append(out, p)
	}
	slices.SortStableFunc(out, func(a, b overlay.Publish) int {
		return cmp.Or(cmp.Compare(a.Proto, b.Proto), a.Addr.Compare(b.Addr),
			cmp.Compare(a.Target, b.Target), cmp.Compare(a.Port, b.Port))
	})
	out = overlay.Ranges(out)
	return out, overlay.ValidatePublish(out, "")
}
