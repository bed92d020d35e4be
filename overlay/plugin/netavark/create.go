package netavark

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
)

// network is a Podman network. It maps to the heddle network of the same name.
type network struct {
	Name            string
	Subnets         []subnet
	IPv6            bool `json:"ipv6_enabled"`
	Internal        bool
	Labels, Options map[string]string
	Routes          []route
	Interface       string                  `json:"network_interface"`
	DNS             bool                    `json:"dns_enabled"`
	Nameservers     []netip.Addr            `json:"network_dns_servers"`
	IPAM            struct{ Driver string } `json:"ipam_options"`
}

type subnet struct {
	Subnet  netip.Prefix `json:"subnet"`
	Gateway netip.Addr   `json:"gateway,omitzero"`
	Range   leaseRange   `json:"lease_range,omitzero"`
}

type leaseRange struct {
	First netip.Addr `json:"start_ip"`
	Last  netip.Addr `json:"end_ip"`
}

// create finds or creates the heddle network, and returns the definition for Podman to store.
func create(ctx context.Context, p plugin.Process) (any, error) {
	var n network
	var reply map[string]any // the whole request, including the fields that n lacks
	if err := decodeRequest(p, &n, &reply); err != nil {
		return nil, err
	}

	// Podman's Docker API disables DNS for every plugin, so the field alone does not show the user's wish.
	if !n.DNS && reply != nil && podmanHasFlag(p, "--disable-dns") {
		options := map[string]string{optionDisableDNS: "true"}
		maps.Copy(options, n.Options)
		n.Options, reply["options"] = options, options
	}
	spec, err := n.spec()
	if err != nil {
		return nil, err
	}

	row, err := findOrCreate(ctx, p, p.Node(n.Options[optionSocket]), withOrigin(spec, hostIdentity(p)))
	if err != nil {
		return nil, err
	}
	if flag := n.difference(spec, row); flag != "" {
		return nil, overlay.Errorf(overlay.Exists,
			"heddle network %s already exists without %s; omit that flag to use the existing network, or choose another name",
			row.Name, flag)
	}

	for _, line := range n.warnings(row) {
		p.Warn(line)
	}
	maps.Copy(reply, n.definition(row))
	return reply, nil
}

// definition returns the fields of Podman's definition that the heddle network determines.
func (n network) definition(row overlay.NetworkRow) map[string]any {
	ranges := map[netip.Prefix]leaseRange{}
	for _, s := range n.Subnets {
		ranges[s.Subnet] = s.Range
	}
	var subnets []subnet
	for _, s := range row.IPAM.Config {
		subnets = append(subnets, subnet{Subnet: s.Subnet, Gateway: s.Gateway, Range: ranges[s.Subnet]})
	}

	// Podman's own IPAM and DNS stay off either way, but it stores DNS servers only for a network that
	// claims to have both.
	ipam, hasServers := "none", len(n.Nameservers) > 0
	if hasServers {
		ipam = "heddle"
	}
	return map[string]any{
		"subnets":      subnets,
		"ipv6_enabled": row.EnableIPv6,
		"internal":     row.Internal,
		"ipam_options": map[string]string{"driver": ipam},
		"dns_enabled":  hasServers,
	}
}

func findOrCreate(
	ctx context.Context, p plugin.Process, node plugin.Node, spec overlay.NetworkSpec,
) (overlay.NetworkRow, error) {
	row, err := node.Network(ctx, spec.Name)
	// Compare the name, because one such as "db" can also match a prefix of another network's ID.
	if err == nil && row.Name == spec.Name {
		return reuseOrReplace(ctx, p, node, spec, row)
	}

	row, err = node.CreateNetwork(ctx, spec)
	if overlay.KindOf(err) == overlay.Exists { // another host may have just created it
		if existing, err := node.Network(ctx, spec.Name); err == nil && existing.Name == spec.Name {
			return reuseOrReplace(ctx, p, node, spec, existing)
		}
	}
	return row, err
}

// spec converts the Podman network to a heddle network specification.
func (n network) spec() (spec overlay.NetworkSpec, err error) {
	if err := n.validate(); err != nil {
		return spec, err
	}

	encrypted, hasEncrypted := n.Options["encrypted"]
	spec = overlay.NetworkSpec{
		Name:      n.Name,
		Driver:    cmp.Or(n.Options["driver"], overlay.DriverOverlay),
		IPv4:      true,
		IPv6:      n.IPv6,
		Internal:  n.Internal,
		Labels:    n.Labels,
		Encrypted: hasEncrypted && encrypted != "false",
	}
	spec.Options = overlay.Plain(spec.Driver, n.Options)
	for _, key := range append([]string{"driver", "encrypted"}, hostOptions...) {
		delete(spec.Options, key)
	}
	if spec.Options["mtu"] == "0" { // the default
		delete(spec.Options, "mtu")
	}

	for _, s := range n.Subnets {
		converted, err := s.convert()
		if err != nil {
			return spec, err
		}
		spec.IPv6 = spec.IPv6 || s.Subnet.Addr().Is6()
		spec.Subnets = append(spec.Subnets, converted)
	}
	return spec, overlay.ValidateName("network", spec.Name)
}

// difference returns a flag given by the user that the existing network does not match, or "".
func (n network) difference(spec overlay.NetworkSpec, existing overlay.NetworkRow) string {
	switch {
	case n.Options["driver"] != "" && spec.Driver != existing.Driver:
		return "-o driver=" + spec.Driver
	case spec.Encrypted && !existing.Encrypted:
		return "-o encrypted"
	case spec.Internal && !existing.Internal:
		return "--internal"
	case spec.IPv6 && !existing.EnableIPv6:
		return "--ipv6"
	}

	for _, key := range slices.Sorted(maps.Keys(spec.Options)) {
		if spec.Options[key] != existing.Options[key] {
			return "-o " + key + "=" + spec.Options[key]
		}
	}

	for _, s := range spec.Subnets {
		if !hasSubnet(existing, s) {
			return "--subnet " + s.Prefix.String() + " with the requested gateway and range"
		}
	}
	return ""
}

// hasSubnet reports whether a network has a subnet, with its gateway and range if those are set.
func hasSubnet(n overlay.NetworkRow, s overlay.Subnet) bool {
	return slices.ContainsFunc(n.IPAM.Config, func(c overlay.IPAMConfigRow) bool {
		return c.Subnet == s.Prefix &&
			cmp.Or(s.Gateway, c.Gateway) == c.Gateway &&
			cmp.Or(s.Range, c.IPRange) == c.IPRange &&
			(len(s.Aux) == 0 || maps.Equal(s.Aux, c.AuxiliaryAddresses))
	})
}
