// Package netavark implements heddle's network driver for Podman, using version 1.0.0 of the
// netavark plugin API.
package netavark

import (
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"strings"

	"github.com/heddle-net/heddle/datapath/linux/rejectroute"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
)

// Run handles one invocation and returns the exit code. It writes the result or error to p.Out.
func Run(ctx context.Context, p plugin.Process) (code int) {
	ctx, cancel := context.WithTimeout(ctx, plugin.Timeout)
	defer cancel()

	reply, err := dispatch(ctx, p)
	if err != nil {
		reply = map[string]string{"error": err.Error()}
		code = 1
	}
	if reply != nil && json.NewEncoder(p.Out).Encode(reply) != nil {
		return 1
	}
	return code
}

func dispatch(ctx context.Context, p plugin.Process) (any, error) {
	isCommand := func(command string, args int) bool { return len(p.Args) == 1+args && p.Args[0] == command }
	if isCommand("info", 0) {
		return map[string]string{"version": p.Version, "api_version": "1.0.0"}, nil
	}

	if uid := p.Env("_CONTAINERS_ROOTLESS_UID"); uid != "" && uid != "0" {
		return nil, overlay.Errorf(overlay.Unsupported,
			"rootless Podman is not supported, because heddle cannot access its namespaces; run podman as root, or attach the running container as root with `heddle attach NAME --network NETWORK --pid PID`")
	}

	switch {
	case isCommand("create", 0):
		return create(ctx, p)
	case isCommand("setup", 1):
		return setup(ctx, p)
	case isCommand("teardown", 1):
		return nil, teardown(ctx, p)
	}
	return nil, overlay.Errorf(overlay.Invalid,
		"invalid arguments; Podman calls this plugin with create, setup NETNS, teardown NETNS or info")
}

// decodeRequest decodes the request into each target. It ignores unknown fields, which newer
// versions of Podman may send.
func decodeRequest(p plugin.Process, targets ...any) error {
	b, err := p.Input()
	if err != nil {
		return err
	}
	for _, v := range targets {
		if err := json.Unmarshal(b, v); err != nil {
			return overlay.Errorf(overlay.Invalid, "invalid request from Podman: %.200s", err)
		}
	}
	return nil
}

// container is the request body of setup and teardown.
type container struct {
	ID    string `json:"container_id"`
	Name  string `json:"container_name"`
	Ports []struct {
		Addr     netip.Addr `json:"host_ip"`
		Port     uint16     `json:"host_port"`
		Target   uint16     `json:"container_port"`
		Protocol string     // may be a comma-separated list
		Range    uint16
	} `json:"port_mappings"`
	Network network
	Options struct {
		Aliases []string
		IfName  string   `json:"interface_name"`
		IPs     []string `json:"static_ips"`
		MAC     string   `json:"static_mac"`
		// Driver is from --network NAME:KEY=VALUE.
		Driver map[string]string `json:"options"`
	} `json:"network_options"`
}

func readContainer(p plugin.Process) (c container, err error) {
	if err := decodeRequest(p, &c); err != nil {
		return c, err
	}
	if c.ID == "" || c.Network.Name == "" || c.Options.IfName == "" {
		return c, overlay.Errorf(overlay.Invalid,
			"invalid request from Podman: container_id, network.name and network_options.interface_name are required")
	}
	return c, nil
}

func (c container) attachment() plugin.Attachment {
	return plugin.Attachment{
		Network:   plugin.NetavarkPrefix + c.Network.Name,
		Container: c.ID,
		IfName:    c.Options.IfName,
	}
}

// published returns the container's published ports. It returns none for an internal network, so
// that the container's other networks publish them.
func (c container) published() (ports []overlay.Publish) {
	if c.Network.Internal {
		return nil
	}

	for _, p := range c.Ports {
		for proto := range strings.SplitSeq(p.Protocol, ",") {
			ports = append(ports, overlay.Publish{
				Addr:   p.Addr,
				Port:   p.Port,
				Target: p.Target,
				Count:  p.Range,
				Proto:  plugin.Protocol(proto),
			})
		}
	}
	return overlay.Ranges(ports)
}

func setup(ctx context.Context, p plugin.Process) (any, error) {
	c, err := readContainer(p)
	if err != nil {
		return nil, err
	}

	r := overlay.AttachRequest{
		Name:    overlay.ShortName(c.Name),
		Network: c.Network.Name,
		Netns:   p.Args[1],
		Aliases: plugin.Aliases(c.Options.Aliases),
		Publish: c.published(),
	}
	if err := c.Network.configure(ctx, p, &r); err != nil {
		return nil, err
	}
	if err := plugin.CheckSplitList(c.Options.Driver); err != nil {
		return nil, err
	}
	if err := plugin.SetOptions(&r, c.Options.Driver, plugin.DriverOption); err != nil {
		return nil, err
	}
	if err := plugin.SetAddresses(&r, c.Options.MAC, c.Options.IPs); err != nil {
		return nil, err
	}

	reply, err := c.attach(ctx, p, r)
	if err != nil {
		return nil, err
	}
	if c.Network.isOn(optionDisableDNS) {
		reply.Settings.Nameservers, reply.Settings.Search = nil, nil
	}
	return status(reply), nil
}

// attach adds the reject routes before the interface, so that a running container never has it without them.
func (c container) attach(
	ctx context.Context, p plugin.Process, r overlay.AttachRequest,
) (reply overlay.AttachReply, _ error) {
	routes, err := c.Network.rejectRoutes()
	if err != nil {
		return reply, err
	}
	if err := rejectroute.Add(r.Netns, routes); err != nil {
		return reply, err
	}

	reply, err = c.attachment().Attach(ctx, p.Node(c.Network.Options[optionSocket]), r)
	if err != nil {
		return reply, errors.Join(err, rejectroute.Remove(r.Netns, routes))
	}
	return reply, nil
}

// configure sets the routes and DNS servers of a container in the network.
func (n network) configure(ctx context.Context, p plugin.Process, r *overlay.AttachRequest) (err error) {
	if r.Routing, err = n.routing(); err != nil {
		return err
	}

	if !n.isOn(optionDisableDNS) { // otherwise Podman writes the servers to resolv.conf
		r.DNSServers = overlay.DNSServers{Engine: configuredServers(ctx, p), Network: n.Nameservers}
		if podmanHasFlag(p, "--dns") {
			r.Labels = map[string]string{plugin.LabelOwnDNS: "true"}
		}
	}
	return n.checkGateways()
}

func teardown(ctx context.Context, p plugin.Process) error {
	c, err := readContainer(p)
	if err != nil {
		return err
	}
	if err := c.attachment().Detach(ctx, p.Node(c.Network.Options[optionSocket])); err != nil {
		return err
	}

	routes, _ := c.Network.rejectRoutes() // if one is invalid, setup added none
	return rejectroute.Remove(p.Args[1], routes)
}

// status returns the reply to setup. Podman uses it for `podman inspect` and the container's
// resolv.conf.
func status(reply overlay.AttachReply) any {
	type address struct {
		IPNet   netip.Prefix `json:"ipnet"`
		Gateway netip.Addr   `json:"gateway,omitzero"`
	}
	e, settings := reply.Endpoint, reply.Settings
	var addresses []address
	for _, p := range e.Addresses() {
		addresses = append(addresses, address{IPNet: p, Gateway: settings.Gateway(p.Addr())})
	}

	return map[string]any{
		"dns_search_domains": settings.Search,
		"dns_server_ips":     settings.Nameservers,
		"interfaces": map[string]any{
			e.Interface: map[string]any{"mac_address": e.MAC.String(), "subnets": addresses},
		},
	}
}
