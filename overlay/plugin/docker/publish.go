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
		defer d.reservePorts(ctx)
	}

	endpoints, err := d.node.Endpoints(ctx)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(endpoints, func(e overlay.Endpoint) bool { return hasDockerID(e, r.EndpointID) })
	if i < 0 {
		return nil, overlay.Errorf(overlay.Unavailable,
			"endpoint %.12s is not attached; start the container again", r.EndpointID)
	}
	e := endpoints[i]

	// The binding comes first, because ofFamily gives a port without an address the wildcard.
	network, _ := d.node.Network(e.NetworkID)
	ports = network.Bound(ports)

	siblings := publishingSiblings(e, endpoints)
	if r.Options.SplitGateways == true {
		v4 := e.IPv4.IsValid()
		ports = ofFamily(ports, v4)
		for _, sibling := range siblings { // it may have published both families until now
			if err := d.node.Publish(ctx, sibling.ID, ofFamily(sibling.Publish, !v4)); err != nil {
				return nil, err
			}
		}
	} else {
		ports = ofRemainingFamily(ports, siblings)
	}

	if len(ports) == 0 && len(e.Publish) == 0 {
		return struct{}{}, nil
	}
	return struct{}{}, d.node.Publish(ctx, e.ID, ports)
}

// publishingSiblings returns the other endpoints of e's container that have published ports.
func publishingSiblings(e overlay.Endpoint, endpoints []overlay.Endpoint) (siblings []overlay.Endpoint) {
	for _, other := range endpoints {
		if other.ID != e.ID && other.Namespace == e.Namespace && len(other.Publish) > 0 {
			siblings = append(siblings, other)
		}
	}
	return siblings
}

// ofRemainingFamily restricts ports to one address family if the siblings publish exactly the other.
func ofRemainingFamily(ports []overlay.Publish, siblings []overlay.Endpoint) []overlay.Publish {
	hasIPv4 := slices.ContainsFunc(siblings, func(e overlay.Endpoint) bool {
		return e.IPv4.IsValid() && len(ofFamily(e.Publish, true)) > 0
	})
	hasIPv6 := slices.ContainsFunc(siblings, func(e overlay.Endpoint) bool {
		return e.IPv6.IsValid() && len(ofFamily(e.Publish, false)) > 0
	})

	if hasIPv4 == hasIPv6 {
		return ports
	}
	return ofFamily(ports, !hasIPv4)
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

// unpublish removes an endpoint's published ports, if it has any.
func (d *Driver) unpublish(ctx context.Context, r endpointRequest) (any, error) {
	e, exists, err := d.findEndpoint(ctx, r.EndpointID)
	if err != nil || !exists || len(e.Publish) == 0 {
		return struct{}{}, err
	}
	defer d.reservePorts(ctx)
	return struct{}{}, d.node.Publish(ctx, e.ID, nil)
}

// protocolNames holds the protocols that ports can be published for, by IP protocol number.
var protocolNames = map[int]string{6: "tcp", 17: "udp", 132: "sctp"}

// parsePortMap converts the engine's port map, which lists each port of a range separately.
func parsePortMap(mappings []portMap) (ports []overlay.Publish, err error) {
	for _, m := range mappings {
		p := overlay.Publish{Port: m.HostPort, Target: m.Port, Proto: protocolNames[m.Proto]}
		if p.Proto == "" {
			return nil, overlay.Errorf(overlay.Unsupported,
				"cannot publish port %d with IP protocol %d; use tcp, udp or sctp", m.Port, m.Proto)
		}
		if m.HostPortEnd > m.HostPort {
			return nil, overlay.Errorf(overlay.Unsupported,
				"cannot choose a host port for container port %d from %d-%d; specify one host port, or omit it to get any free port",
				m.Port, m.HostPort, m.HostPortEnd)
		}

		if m.HostIP != "" {
			if p.Addr, err = overlay.ParseAddr("--publish", m.HostIP); err != nil {
				return nil, err
			}
		}
		ports = append(ports, p)
	}

	slices.SortStableFunc(ports, func(a, b overlay.Publish) int {
		return cmp.Or(
			cmp.Compare(a.Proto, b.Proto),
			a.Addr.Compare(b.Addr),
			cmp.Compare(a.Target, b.Target),
			cmp.Compare(a.Port, b.Port),
		)
	})
	ports = overlay.Ranges(ports)
	return ports, overlay.ValidatePublish(ports, "")
}
