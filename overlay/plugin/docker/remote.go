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
		NetworkID: string(n.ID),
		Options:   map[string]any{"com.docker.network.generic": options},
	}
	if n.Internal {
		r.Options["com.docker.network.internal"] = true
	}

	for _, s := range n.Subnets {
		if isIPv4(s) {
			r.IPv4Data = append(r.IPv4Data, addressDataOf(s))
		} else {
			r.IPv6Data = append(r.IPv6Data, addressDataOf(s))
		}
	}

	undo := func(struct{}) { _ = p.DeleteNetwork(context.WithoutCancel(ctx), n.ID) }
	_, err := create(ctx, p, "NetworkDriver.CreateNetwork", r, undo)
	return err
}

// addressDataOf describes a subnet as the engine would.
func addressDataOf(s overlay.Subnet) addressData {
	data := addressData{
		AddressSpace: addressSpace,
		Pool:         s.Prefix.String(),
		Gateway:      netip.PrefixFrom(s.Gateway, s.Prefix.Bits()).String(),
	}
	for name, ip := range s.Aux {
		if data.AuxAddresses == nil {
			data.AuxAddresses = map[string]string{}
		}
		data.AuxAddresses[name] = netip.PrefixFrom(ip, s.Prefix.Bits()).String()
	}
	return data
}

// DeleteNetwork deletes a network from the driver.
func (p *Plugin) DeleteNetwork(ctx context.Context, id overlay.NetworkID) error {
	return p.call(ctx, "NetworkDriver.DeleteNetwork", deleteNetworkRequest{NetworkID: string(id)}, nil)
}

// Join creates and joins an endpoint, and returns its interface. On failure, the endpoint does not
// remain in the driver.
func (p *Plugin) Join(ctx context.Context, id overlay.NetworkID, e Endpoint) (Interface, error) {
	r := endpointRequest{NetworkID: string(id), EndpointID: string(e.ID), SandboxKey: e.Namespace}
	r.Interface.MacAddress = e.MAC.String()
	for _, a := range e.Addrs {
		if a.Addr().Is4() {
			r.Interface.Address = a.String()
		} else {
			r.Interface.AddressIPv6 = a.String()
		}
	}

	// Errors during a cleanup are dropped, because the first error is more useful.
	cleanupCtx := context.WithoutCancel(ctx)
	undoCreate := func() { _ = p.DeleteEndpoint(cleanupCtx, id, e.ID) }
	undoJoin := func() {
		_ = p.Leave(cleanupCtx, id, e.ID)
		undoCreate()
	}

	_, err := create(ctx, p, "NetworkDriver.CreateEndpoint", r, func(struct{}) { undoCreate() })
	if err != nil {
		return Interface{}, err
	}
	reply, err := create(ctx, p, "NetworkDriver.Join", r, func(joinReply) { undoJoin() })
	if err != nil {
		undoCreate()
		return Interface{}, err
	}

	iface, err := p.parseJoinReply(reply)
	if err != nil {
		undoJoin()
	}
	return iface, err
}

// parseJoinReply validates and converts a driver's response to Join.
func (p *Plugin) parseJoinReply(reply joinReply) (Interface, error) {
	iface := Interface{Link: reply.InterfaceName.SrcName, Prefix: reply.InterfaceName.DstPrefix}
	if iface.Link == "" {
		return iface, overlay.Errorf(overlay.Internal,
			"plugin %s returned no interface for the workload; check its log", p.Name)
	}

	for _, static := range reply.StaticRoutes {
		via := static.NextHop
		if static.RouteType == onLink {
			via = ""
		}
		route, err := p.parseRoute(static.Destination, via)
		if err != nil {
			return iface, err
		}
		iface.Routes = append(iface.Routes, route)
	}

	for destination, via := range map[string]string{"0.0.0.0/0": reply.Gateway, "::/0": reply.GatewayIPv6} {
		if via == "" {
			continue
		}
		route, err := p.parseRoute(destination, via)
		if err != nil {
			return iface, err
		}
		iface.Routes = append(iface.Routes, route)
	}
	return iface, nil
}

// parseRoute parses a route from a driver. It is on-link if via is empty.
func (p *Plugin) parseRoute(destination, via string) (r Route, err error) {
	r.Prefix, err = netip.ParsePrefix(destination)
	if err == nil && via != "" {
		r.Via, err = netip.ParseAddr(via)
	}
	if err != nil {
		return r, overlay.Errorf(overlay.Internal,
			"plugin %s returned an invalid route to %.60q via %.60q: %w", p.Name, destination, via, err)
	}
	return r, nil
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
