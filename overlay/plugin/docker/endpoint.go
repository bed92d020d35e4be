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

// createRequest is the only request that has the user's driver options, among the engine's own.
type createRequest struct {
	endpointRequest
	Options map[string]json.RawMessage
}

// parseEndpointOptions returns an endpoint with the given options. It skips those that are the
// engine's business.
func parseEndpointOptions(all map[string]json.RawMessage) (e endpoint, err error) {
	values := map[string]string{}
	for key, raw := range all {
		if strings.HasPrefix(key, "com.docker.") && key != optionIfname {
			continue
		}
		var value string
		if json.Unmarshal(raw, &value) != nil {
			return e, overlay.Errorf(overlay.Invalid, "invalid request from Docker: endpoint option %.60q is not a string", key)
		}

		switch {
		case key != optionIfname && key != OptionMAC:
			values[key] = value
		case value == "":
		case key == optionIfname:
			e.prefix, err = prefixForName(value)
		default:
			err = e.request.MAC.UnmarshalText([]byte(value))
		}
		if err != nil {
			return e, err
		}
	}
	err = plugin.SetOptions(&e.request, values, plugin.DriverOption)
	return e, err
}

func (d *Driver) createEndpoint(_ context.Context, r createRequest) (any, error) {
	id, known := d.networkOf(r.NetworkID)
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

	for _, a := range []struct {
		text string
		to   *netip.Addr
	}{{r.Interface.Address, &e.request.IP}, {r.Interface.AddressIPv6, &e.request.IP6}} {
		if a.text == "" {
			continue
		}
		p, err := netip.ParsePrefix(a.text)
		if err != nil {
			return nil, overlay.Errorf(overlay.Invalid,
				"invalid address %.60q: expected CIDR notation", a.text)
		}
		*a.to = p.Addr()
	}
	if !e.request.IP.IsValid() && !e.request.IP6.IsValid() {
		return nil, overlay.Errorf(overlay.Invalid,
			"the container has no address; create the Docker network with --ipam-driver heddle")
	}
	reply := map[string]any{}
	if r.Interface.MacAddress != "" {
		if err := e.request.MAC.UnmarshalText([]byte(r.Interface.MacAddress)); err != nil {
			return nil, err
		}
	} else if def, _ := d.node.Network(id); !def.HasNoMACs() {
		// The reply may set only fields that the request left empty.
		var random [6]byte
		_, _ = rand.Read(random[:])
		e.request.MAC = cmp.Or(e.request.MAC, overlay.MACFrom(random))
		reply["Interface"] = map[string]string{"MacAddress": e.request.MAC.String()}
	} else {
		e.request.MAC = overlay.MAC{}
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	if _, exists := d.endpoints[r.EndpointID]; exists {
		return nil, overlay.Errorf(overlay.Exists,
			"endpoint %.12s already exists; start the container again", r.EndpointID)
	}
	d.endpoints[r.EndpointID] = e
	return reply, nil
}

// join attaches a container whose namespace does not exist yet. The engine later moves the
// interface into it.
func (d *Driver) join(ctx context.Context, r endpointRequest) (any, error) {
	d.mu.Lock()
	e, created := d.endpoints[r.EndpointID]
	d.mu.Unlock()
	switch {
	case !created:
		return nil, overlay.Errorf(overlay.NotFound,
			"endpoint %.12s is not known to heddle, which may have restarted; start the container again", r.EndpointID)
	case !path.IsAbs(r.SandboxKey) || strings.ContainsRune(r.SandboxKey, 0):
		return nil, overlay.Errorf(overlay.Invalid,
			"invalid container namespace %.60q from Docker: not an absolute path",
			r.SandboxKey)
	}

	e.request.Name, e.request.Sandbox = "docker-"+r.EndpointID[:12], r.SandboxKey
	e.request.Labels = map[string]string{LabelEndpoint: r.EndpointID}
	reply, err := d.node.Attach(ctx, e.request)
	if err != nil {
		return nil, err
	}

	def, _ := d.node.Network(overlay.NetworkID(e.request.Network))
	resp := joinReply{DisableGatewayService: true}
	resp.InterfaceName.SrcName = reply.Endpoint.Interface
	resp.InterfaceName.DstPrefix = cmp.Or(e.prefix, def.Labels[LabelInterfacePrefix], "eth")
	if def.Internal {
		return resp, nil
	}
	for _, family := range []struct {
		ip    netip.Addr
		all   string
		reply *string
	}{{e.request.IP, "0.0.0.0/0", &resp.Gateway}, {e.request.IP6, "::/0", &resp.GatewayIPv6}} {
		s, ok := def.SubnetOf(family.ip)
		switch {
		case ok && def.IsReachedByRoutes():
			resp.StaticRoutes = append(resp.StaticRoutes,
				staticRoute{Destination: family.all, RouteType: onLink})
		case ok:
			*family.reply = s.Gateway.String()
		}
	}
	return resp, nil
}

// findEndpoint looks up an endpoint by its Docker ID, since its name may have changed.
func (d *Driver) findEndpoint(
	ctx context.Context, dockerID string,
) (e overlay.Endpoint, exists bool, err error) {
	all, err := d.node.Endpoints(ctx)
	for _, e := range all {
		if e.Labels[LabelEndpoint] == dockerID {
			return e, true, nil
		}
	}
	return e, false, err
}

func (d *Driver) leave(ctx context.Context, r endpointRequest) (any, error) {
	if r.EndpointID == "" {
		return nil, overlay.Errorf(overlay.Invalid,
			"invalid request from Docker: missing endpoint ID")
	}
	for {
		e, exists, err := d.findEndpoint(ctx, r.EndpointID)
		if err != nil || !exists {
			return struct{}{}, err
		}
		var noGrace time.Duration // the container has exited or is being disconnected
		_, err = d.node.Detach(ctx,
			overlay.DetachRequest{Name: e.Name, Network: string(e.NetworkID), Grace: &noGrace})
		if len(e.Publish) > 0 {
			d.holdPorts(ctx)
		}
		// NotFound means that the endpoint was renamed in the meantime, so look it up again.
		if overlay.KindOf(err) != overlay.NotFound || err == nil {
			return struct{}{}, err
		}
	}
}

// Release cleans up after a container that exited while heddle was unavailable. It detaches the
// endpoint, and keeps the addresses for the next container that starts.
func (d *Driver) Release(ctx context.Context, e overlay.Endpoint) error {
	_, err := d.leave(ctx, endpointRequest{EndpointID: e.Labels[LabelEndpoint]})
	for _, p := range []netip.Prefix{e.IPv4, e.IPv6} {
		if err == nil && p.IsValid() {
			d.queueForReuse(e.NetworkID, p.Addr())
		}
	}
	return err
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
