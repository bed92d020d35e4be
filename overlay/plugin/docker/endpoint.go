package docker

import (
	"cmp"
	"context"
	"crypto/rand"
	"net/netip"
	"path"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// endpoint is an endpoint that the engine has created. It is attached when a container joins it.
type endpoint struct {
	network   overlay.NetworkID
	ip, ip6   netip.Addr
	mac       overlay.MAC
	allow     overlay.Allowance
	tags      []string
	bandwidth overlay.BandwidthUpdate
	prefix    string // interface name prefix, if the endpoint requests one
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
		SplitGateways any         `json:"com.docker.network.driver.private.no_proxy_6to4"`
		Ifname        string      `json:"com.docker.network.endpoint.ifname"`
		MAC           overlay.MAC `json:"heddle.mac-address"` // OptionMAC
		// AllowAddress and AllowSource come from --driver-opt of `docker network connect`. They are
		// lists separated by commas or spaces.
		AllowAddress string `json:"allow-address"`
		AllowSource  string `json:"allow-source"`
		RateIn       string `json:"rate-in"`
		RateOut      string `json:"rate-out"`
		Tags         string `json:"heddle.tags"` // overlay.OptionTags
	}
}

func (d *Driver) createEndpoint(_ context.Context, r endpointRequest) (any, error) {
	id, known := d.networkOf(r.NetworkID)
	if !known {
		return nil, overlay.Errorf(overlay.NotFound,
			"Docker network %.12s is not known to heddle; remove and recreate it", r.NetworkID)
	}
	if err := checkID("endpoint", r.EndpointID); err != nil {
		return nil, err
	}
	e := endpoint{network: id}
	var err error
	if r.Options.Ifname != "" {
		if e.prefix, err = prefixForName(r.Options.Ifname); err != nil {
			return nil, err
		}
	}
	if e.allow.Addresses, err = parseList(
		"allow-address", r.Options.AllowAddress, overlay.ParseAddr,
	); err != nil {
		return nil, err
	}
	if e.allow.Sources, err = parseList(
		"allow-source", r.Options.AllowSource, overlay.ParsePrefix,
	); err != nil {
		return nil, err
	}
	if e.tags, err = overlay.ParseTags(r.Options.Tags); err != nil {
		return nil, err
	}
	if e.bandwidth, err = overlay.ParseBandwidth(r.Options.RateIn, r.Options.RateOut); err != nil {
		return nil, err
	}
	for _, a := range []struct {
		text string
		to   *netip.Addr
	}{{r.Interface.Address, &e.ip}, {r.Interface.AddressIPv6, &e.ip6}} {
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
	if !e.ip.IsValid() && !e.ip6.IsValid() {
		return nil, overlay.Errorf(overlay.Invalid,
			"the container has no address; create the Docker network with --ipam-driver heddle")
	}
	reply := map[string]any{}
	if r.Interface.MacAddress != "" {
		if err := e.mac.UnmarshalText([]byte(r.Interface.MacAddress)); err != nil {
			return nil, err
		}
	} else if def, _ := d.node.Network(id); !def.HasNoMACs() {
		// The reply may set only fields that the request left empty.
		var random [6]byte
		_, _ = rand.Read(random[:])
		e.mac = cmp.Or(r.Options.MAC, overlay.MACFrom(random))
		reply["Interface"] = map[string]string{"MacAddress": e.mac.String()}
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

// parseList parses an option whose values are separated by commas or spaces.
func parseList[T any](
	option, text string, parse func(option, s string) (T, error),
) (all []T, err error) {
	for _, w := range strings.FieldsFunc(text, func(r rune) bool { return r == ',' || r == ' ' }) {
		v, err := parse(option, w)
		if err != nil {
			return nil, err
		}
		all = append(all, v)
	}
	return all, nil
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
	reply, err := d.node.Attach(ctx, overlay.AttachRequest{
		Name: "docker-" + r.EndpointID[:12], Network: string(e.network), IP: e.ip, IP6: e.ip6,
		MAC: e.mac, Allow: e.allow, Tags: e.tags, Bandwidth: e.bandwidth, Sandbox: r.SandboxKey,
		Labels: map[string]string{LabelEndpoint: r.EndpointID},
	})
	if err != nil {
		return nil, err
	}
	def, _ := d.node.Network(e.network)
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
	}{{e.ip, "0.0.0.0/0", &resp.Gateway}, {e.ip6, "::/0", &resp.GatewayIPv6}} {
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
