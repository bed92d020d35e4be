package docker

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"net/netip"
	"path"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
)

// endpoint is an endpoint that the engine has created. It is attached when a container joins it.
type endpoint struct {
	request overlay.AttachRequest // without the name and the namespace
	prefix  string                // interface name prefix, if the endpoint requests one

	options     map[string]string // the user's endpoint options, including empty ones
	isInherited bool              // the previous daemon created it, so its addresses were not reserved throughout
	joined      time.Time         // when this daemon attached it
}

type endpointRequest struct {
	NetworkID  string
	EndpointID string
	Interface  struct {
		Address     string // in CIDR notation, like AddressIPv6
		AddressIPv6 string
		MacAddress  string
	}
	SandboxKey string // future path of the container's namespace
	Options    struct {
		Ports []portMap `json:"com.docker.network.portmap"`
		// SplitGateways is true if different endpoints have the IPv4 and IPv6 default routes. Docker 28
		// sets it for both of them, Docker 29 only for the IPv4 one.
		SplitGateways any `json:"com.docker.network.driver.private.no_proxy_6to4"`
	}
}

// createEndpointRequest is the only request that has the user's driver options, among the engine's own.
type createEndpointRequest struct {
	endpointRequest
	Options map[string]json.RawMessage
}

// parseEndpointOptions returns an endpoint with the given options. It skips those that are meant
// for the engine.
func parseEndpointOptions(options map[string]json.RawMessage) (e endpoint, err error) {
	values := map[string]string{}
	for key, raw := range options {
		if strings.HasPrefix(key, "com.docker.") && key != optionIfname {
			continue
		}
		var value string
		if json.Unmarshal(raw, &value) != nil {
			return e, overlay.Errorf(overlay.Invalid,
				"invalid request from Docker: endpoint option %.60q is not a string", key)
		}

		switch key {
		case optionIfname:
			if value != "" {
				e.prefix, err = prefixForName(value)
			}
		case OptionMAC:
			if value != "" {
				err = e.request.MAC.UnmarshalText([]byte(value))
			}
		default:
			values[key] = value
		}
		if err != nil {
			return e, err
		}
	}

	err = plugin.SetOptions(&e.request, values, plugin.DriverOption)
	return e, err
}

// createEndpoint remembers an endpoint's addresses and options until a container joins it.
func (d *Driver) createEndpoint(ctx context.Context, r createEndpointRequest) (any, error) {
	id, known := d.NetworkOf(r.NetworkID)
	if !known {
		return nil, overlay.Errorf(overlay.NotFound,
			"Docker network %.12s is not known to heddle; remove and recreate it", r.NetworkID)
	}
	if err := checkID("endpoint", r.EndpointID); err != nil {
		return nil, err
	}

	e, err := parseEndpointOptions(r.Options)
	if err != nil {
		return nil, err
	}
	e.request.Network = string(id)
	e.options = endpointOptions(r.Options)
	if err := e.setAddresses(r.Interface.Address, r.Interface.AddressIPv6); err != nil {
		return nil, err
	}
	if err := d.checkJoin(ctx, r.NetworkID, e); err != nil {
		return nil, err
	}

	// The reply may set only fields that the request left empty.
	reply := map[string]any{}
	if r.Interface.MacAddress != "" {
		if err := e.request.MAC.UnmarshalText([]byte(r.Interface.MacAddress)); err != nil {
			return nil, err
		}
	} else if network, _ := d.node.Network(id); network.HasNoMACs() {
		e.request.MAC = overlay.MAC{}
	} else {
		e.request.MAC = cmp.Or(e.request.MAC, randomMAC())
		reply["Interface"] = map[string]string{"MacAddress": e.request.MAC.String()}
	}

	d.mu.Lock()
	_, exists := d.endpoints[r.EndpointID]
	if !exists {
		d.endpoints[r.EndpointID] = e
	}
	d.mu.Unlock()
	if exists {
		return nil, overlay.Errorf(overlay.Exists,
			"endpoint %.12s already exists; start the container again", r.EndpointID)
	}
	return reply, d.saveUnjoined(r, e)
}

// checkJoin returns the errors that the endpoint's join is known to meet, whatever its settings. They are
// better returned before it; see FailedInJoin.
func (d *Driver) checkJoin(ctx context.Context, networkID string, e endpoint) error {
	if err := d.node.CheckAvailability(overlay.NetworkID(e.request.Network)); err != nil {
		return err
	}
	return d.hooks.ApplyOverride(ctx, d.joining(endpointRequest{NetworkID: networkID}), &e.request)
}

// setAddresses sets the addresses that the engine has assigned, of which one may be empty.
func (e *endpoint) setAddresses(cidr4, cidr6 string) (err error) {
	if e.request.IP, err = parseOptionalCIDR(cidr4); err != nil {
		return err
	}
	if e.request.IP6, err = parseOptionalCIDR(cidr6); err != nil {
		return err
	}
	if !e.request.IP.IsValid() && !e.request.IP6.IsValid() {
		return overlay.Errorf(overlay.Invalid,
			"the container has no address; create the Docker network with --ipam-driver heddle")
	}
	return nil
}

// parseOptionalCIDR parses an address in CIDR notation. It returns the zero address for "".
func parseOptionalCIDR(cidr string) (netip.Addr, error) {
	if cidr == "" {
		return netip.Addr{}, nil
	}
	p, err := netip.ParsePrefix(cidr)
	if err != nil {
		return netip.Addr{}, overlay.Errorf(overlay.Invalid, "invalid address %.60q: expected CIDR notation", cidr)
	}
	return p.Addr(), nil
}

func randomMAC() overlay.MAC {
	var random [6]byte
	_, _ = rand.Read(random[:])
	return overlay.MACFrom(random)
}

// join attaches a container whose namespace does not exist yet. The engine later moves the
// interface into it.
func (d *Driver) join(ctx context.Context, r endpointRequest) (any, error) {
	e, err := d.created(r.EndpointID)
	if err != nil {
		return nil, err
	}
	if !path.IsAbs(r.SandboxKey) || strings.ContainsRune(r.SandboxKey, 0) {
		return nil, overlay.Errorf(overlay.Invalid,
			"invalid container namespace %.60q from Docker: not an absolute path", r.SandboxKey)
	}
	if err := d.restoreOptions(ctx, r, &e); err != nil {
		return nil, err
	}

	e.request.Name = "docker-" + r.EndpointID[:12]
	e.request.Sandbox = r.SandboxKey
	e.request.Labels = map[string]string{LabelEndpoint: r.EndpointID}
	if err := d.hooks.ApplyOverride(ctx, d.joining(r), &e.request); err != nil {
		return nil, err
	}
	attached, err := d.node.Attach(ctx, e.request)
	if kind := overlay.KindOf(err); e.isInherited && (kind == overlay.Exists || kind == overlay.InUse) {
		return nil, overlay.Errorf(overlay.Unavailable, "heddle restarted during the container's start: %w", err)
	}
	if err != nil {
		return nil, err
	}
	d.noteJoined(r.EndpointID)

	network, _ := d.node.Network(overlay.NetworkID(e.request.Network))
	reply := joinReply{DisableGatewayService: true}
	reply.InterfaceName.SrcName = attached.Endpoint.Interface
	reply.InterfaceName.DstPrefix = cmp.Or(e.prefix, network.Labels[LabelInterfacePrefix], "eth")
	if !network.Internal {
		reply.addDefaultRoutes(network, e.request.IP, e.request.IP6)
	}
	return reply, nil
}

// addDefaultRoutes adds a default route for each address that is in one of the network's subnets.
func (j *joinReply) addDefaultRoutes(network overlay.Network, ip4, ip6 netip.Addr) {
	add := func(ip netip.Addr, destination string, gateway *string) {
		subnet, ok := network.SubnetOf(ip)
		if !ok {
			return
		}
		if network.IsReachedByRoutes() {
			j.StaticRoutes = append(j.StaticRoutes, staticRoute{Destination: destination, RouteType: onLink})
		} else {
			*gateway = subnet.Gateway.String()
		}
	}

	add(ip4, "0.0.0.0/0", &j.Gateway)
	add(ip6, "::/0", &j.GatewayIPv6)
}

// findEndpoint looks up an endpoint by its Docker ID, since its name may have changed.
func (d *Driver) findEndpoint(
	ctx context.Context, dockerID string,
) (e overlay.Endpoint, exists bool, err error) {
	endpoints, err := d.node.Endpoints(ctx)
	for _, e := range endpoints {
		if hasDockerID(e, dockerID) {
			return e, true, nil
		}
	}
	return e, false, err
}

// hasDockerID reports whether Docker created e with the given endpoint ID.
func hasDockerID(e overlay.Endpoint, dockerID string) bool {
	return dockerID != "" && e.Labels[LabelEndpoint] == dockerID
}

// leave detaches an endpoint. It succeeds if the endpoint is not attached.
func (d *Driver) leave(ctx context.Context, r endpointRequest) (any, error) {
	if r.EndpointID == "" {
		return nil, overlay.Errorf(overlay.Invalid, "invalid request from Docker: missing endpoint ID")
	}
	d.forgetUnjoined(func(id string) bool { return id == r.EndpointID })

	for {
		e, exists, err := d.findEndpoint(ctx, r.EndpointID)
		if err != nil || !exists {
			return struct{}{}, err
		}

		var noGrace time.Duration // the container has exited or is being disconnected
		_, err = d.node.Detach(ctx,
			overlay.DetachRequest{Name: e.Name, Network: string(e.NetworkID), Grace: &noGrace})
		if len(e.Publish) > 0 {
			d.reservePorts(ctx)
		}

		// NotFound means that the endpoint was renamed in the meantime, so look it up again.
		if overlay.KindOf(err) != overlay.NotFound {
			return struct{}{}, err
		}
	}
}

// Release cleans up after a container that exited while heddle was unavailable. It detaches the
// endpoint, and keeps the addresses for the next container that starts.
func (d *Driver) Release(ctx context.Context, e overlay.Endpoint) error {
	if _, err := d.leave(ctx, endpointRequest{EndpointID: e.Labels[LabelEndpoint]}); err != nil {
		return err
	}

	for _, p := range []netip.Prefix{e.IPv4, e.IPv6} {
		if p.IsValid() {
			d.queueForReuse(e.NetworkID, p.Addr())
		}
	}
	return nil
}

// deleteEndpoint forgets an endpoint, and detaches it if leave has not already done so.
func (d *Driver) deleteEndpoint(ctx context.Context, r endpointRequest) (any, error) {
	reply, err := d.leave(ctx, r)
	if err != nil {
		return nil, err
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.endpoints, r.EndpointID)
	return reply, nil
}
