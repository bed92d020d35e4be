package docker

import (
	"context"
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
)

// joinReply is a driver's response to Join.
type joinReply struct {
	InterfaceName         struct{ SrcName, DstPrefix string }
	Gateway, GatewayIPv6  string        `json:",omitempty"`
	StaticRoutes          []staticRoute `json:",omitempty"`
	DisableGatewayService bool          // do not add an interface on docker_gwbridge
}

type staticRoute struct {
	Destination string
	RouteType   int // 0 routes via NextHop
	NextHop     string
}

const onLink = 1 // the RouteType of a directly connected destination

// Endpoint describes a workload's endpoint to a third-party driver.
type Endpoint struct {
	ID        overlay.EndpointID
	MAC       overlay.MAC
	Addrs     []netip.Prefix // with the subnets' prefix lengths
	Namespace string         // path
}

// Interface is the interface that a driver has created for a workload.
type Interface struct {
	Link   string // name on the host
	Prefix string // prefix of the name in the workload's namespace, or "" for any
	Routes []Route
}

// Route is a route that a driver requests in the workload's namespace. It is on-link if Via is
// zero.
type Route struct {
	Prefix netip.Prefix
	Via    netip.Addr
}

// CreateNetwork creates a network in the driver. On failure, the network does not remain in the
// driver.
func (p *Plugin) CreateNetwork(ctx context.Context, n overlay.Network) error {
	options := map[string]any{}
	for k, v := range n.Options {
		options[k] = v
	}
	r := networkRequest{
		NetworkID: string(n.ID), Options: map[string]any{"com.docker.network.generic": options},
	}
	if n.Internal {
		r.Options["com.docker.network.internal"] = true
	}
	for _, s := range n.Subnets {
		a := addressData{
			AddressSpace: addressSpace, Pool: s.Prefix.String(),
			Gateway: netip.PrefixFrom(s.Gateway, s.Prefix.Bits()).String(),
		}
		for name, ip := range s.Aux {
			if a.AuxAddresses == nil {
				a.AuxAddresses = map[string]string{}
			}
			a.AuxAddresses[name] = netip.PrefixFrom(ip, s.Prefix.Bits()).String()
		}
		if s.Prefix.Addr().Is4() {
			r.IPv4Data = append(r.IPv4Data, a)
		} else {
			r.IPv6Data = append(r.IPv6Data, a)
		}
	}
	_, err := create(ctx, p, "NetworkDriver.CreateNetwork", r,
		func(struct{}) { _ = p.DeleteNetwork(context.WithoutCancel(ctx), n.ID) })
	return err
}

// DeleteNetwork deletes a network from the driver.
func (p *Plugin) DeleteNetwork(ctx context.Context, id overlay.NetworkID) error {
	return p.call(ctx, "NetworkDriver.DeleteNetwork", networkID{string(id)}, nil)
}

// Join creates and joins an endpoint, and returns its interface. On failure, the endpoint does not
// remain in the driver.
func (p *Plugin) Join(
	ctx context.Context, id overlay.NetworkID, e Endpoint,
) (i Interface, err error) {
	r := endpointRequest{NetworkID: string(id), EndpointID: string(e.ID), SandboxKey: e.Namespace}
	r.Interface.MacAddress = e.MAC.String()
	for _, a := range e.Addrs {
		if a.Addr().Is4() {
			r.Interface.Address = a.String()
		} else {
			r.Interface.AddressIPv6 = a.String()
		}
	}
	cleanupCtx := context.WithoutCancel(ctx)
	deleteEndpoint := func() { _ = p.DeleteEndpoint(cleanupCtx, id, e.ID) } // the first error is more useful
	leave := func() { _ = p.Leave(cleanupCtx, id, e.ID); deleteEndpoint() }
	if _, err := create(ctx, p, "NetworkDriver.CreateEndpoint", r, func(struct{}) {
		deleteEndpoint()
	}); err != nil {
		return i, err
	}
	j, err := create(ctx, p, "NetworkDriver.Join", r, func(joinReply) { leave() })
	if err != nil {
		deleteEndpoint()
		return i, err
	}
	if i, err = p.parseJoinReply(j); err != nil {
		leave()
	}
	return i, err
}

// parseJoinReply validates and converts a driver's response to Join.
func (p *Plugin) parseJoinReply(j joinReply) (i Interface, err error) {
	i = Interface{Link: j.InterfaceName.SrcName, Prefix: j.InterfaceName.DstPrefix}
	if i.Link == "" {
		return i, overlay.Errorf(overlay.Internal,
			"plugin %s returned no interface for the workload; check its log", p.Name)
	}
	route := func(to, via string) error {
		var r Route
		if r.Prefix, err = netip.ParsePrefix(to); err == nil && via != "" {
			r.Via, err = netip.ParseAddr(via)
		}
		if err != nil {
			return overlay.Errorf(overlay.Internal,
				"plugin %s returned an invalid route to %.60q via %.60q: %w", p.Name, to, via,
				err)
		}
		i.Routes = append(i.Routes, r)
		return nil
	}
	for _, s := range j.StaticRoutes {
		via := s.NextHop
		if s.RouteType == onLink {
			via = ""
		}
		if err := route(s.Destination, via); err != nil {
			return i, err
		}
	}
	for to, via := range map[string]string{"0.0.0.0/0": j.Gateway, "::/0": j.GatewayIPv6} {
		if via == "" {
			continue
		}
		if err := route(to, via); err != nil {
			return i, err
		}
	}
	return i, nil
}

// Leave notifies the driver that a workload has left its endpoint.
func (p *Plugin) Leave(ctx context.Context, id overlay.NetworkID, e overlay.EndpointID) error {
	return p.call(ctx, "NetworkDriver.Leave",
		endpointRequest{NetworkID: string(id), EndpointID: string(e)}, nil)
}

// DeleteEndpoint makes the driver remove an endpoint and its interface.
func (p *Plugin) DeleteEndpoint(
	ctx context.Context, id overlay.NetworkID, e overlay.EndpointID,
) error {
	return p.call(ctx, "NetworkDriver.DeleteEndpoint",
		endpointRequest{NetworkID: string(id), EndpointID: string(e)}, nil)
}
