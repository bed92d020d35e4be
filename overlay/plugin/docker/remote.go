package docker

import (
	"context"
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
)

// joinReply is what a driver answers when a workload joins an endpoint.
type joinReply struct {
	InterfaceName         struct{ SrcName, DstPrefix string }
	Gateway, GatewayIPv6  string        `json:",omitempty"`
	StaticRoutes          []staticRoute `json:",omitempty"`
	DisableGatewayService bool          // no second interface, to docker_gwbridge
}

type staticRoute struct {
	Destination string
	RouteType   int // 0: by NextHop
	NextHop     string
}

const onLink = 1 // a RouteType: what is meant is on the link itself

// Endpoint is a workload's place in a network, as a driver is told of it.
type Endpoint struct {
	ID        overlay.EndpointID
	MAC       overlay.MAC
	Addrs     []netip.Prefix // with their subnets' lengths
	Namespace string         // path
}

// Interface is what a driver has made for a workload.
type Interface struct {
	Link   string // on the host
	Prefix string // that its name in the workload's namespace begins with; "" is any
	Routes []Route
}

// Route is a route that a driver wants in the workload's namespace; without Via it is on the link.
type Route struct {
	Prefix netip.Prefix
	Via    netip.Addr
}

// CreateNetwork tells the driver of a network. When it fails, the driver knows of none.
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

// DeleteNetwork has the driver forget a network.
func (p *Plugin) DeleteNetwork(ctx context.Context, id overlay.NetworkID) error {
	return p.call(ctx, "NetworkDriver.DeleteNetwork", networkID{string(id)}, nil)
}

// Join has the driver make an interface for a workload. When it fails, the driver knows of none.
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
	after := context.WithoutCancel(ctx)
	forget := func() { _ = p.DeleteEndpoint(after, id, e.ID) } // the first error says more
	leave := func() { _ = p.Leave(after, id, e.ID); forget() }
	if _, err := create(ctx, p, "NetworkDriver.CreateEndpoint", r, func(struct{}) {
		forget()
	}); err != nil {
		return i, err
	}
	j, err := create(ctx, p, "NetworkDriver.Join", r, func(joinReply) { leave() })
	if err != nil {
		forget()
		return i, err
	}
	if i, err = p.read(j); err != nil {
		leave()
	}
	return i, err
}

// read checks what the driver wants.
func (p *Plugin) read(j joinReply) (i Interface, err error) {
	i = Interface{Link: j.InterfaceName.SrcName, Prefix: j.InterfaceName.DstPrefix}
	if i.Link == "" {
		return i, overlay.Errorf(overlay.Internal,
			"the plugin %s names no interface for the workload; look at its log", p.Name)
	}
	route := func(to, via string) error {
		var r Route
		if r.Prefix, err = netip.ParsePrefix(to); err == nil && via != "" {
			r.Via, err = netip.ParseAddr(via)
		}
		if err != nil {
			return overlay.Errorf(overlay.Internal,
				"the plugin %s wants a route to %.60q by %.60q, which is none: %w", p.Name, to, via,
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

// Leave tells the driver that a workload leaves its endpoint.
func (p *Plugin) Leave(ctx context.Context, id overlay.NetworkID, e overlay.EndpointID) error {
	return p.call(ctx, "NetworkDriver.Leave",
		endpointRequest{NetworkID: string(id), EndpointID: string(e)}, nil)
}

// DeleteEndpoint has the driver take an endpoint's interface away.
func (p *Plugin) DeleteEndpoint(
	ctx context.Context, id overlay.NetworkID, e overlay.EndpointID,
) error {
	return p.call(ctx, "NetworkDriver.DeleteEndpoint",
		endpointRequest{NetworkID: string(id), EndpointID: string(e)}, nil)
}
