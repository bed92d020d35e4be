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

// optionSocket is the network option that sets the daemon's socket.
const optionSocket = "socket"

// network is a Podman network. It maps to the heddle network of the same name.
type network struct {
	Name            string
	Subnets         []subnet
	IPv6            bool `json:"ipv6_enabled"`
	Internal        bool
	Labels, Options map[string]string
	Routes          []any
	Nameservers     []any                   `json:"network_dns_servers"`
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

// prefix returns the prefix that the user gave as --ip-range. Podman omits its first address from
// the range.
func (r leaseRange) prefix() (netip.Prefix, error) {
	if r == (leaseRange{}) {
		return netip.Prefix{}, nil
	}

	for bits := r.Last.BitLen(); bits > 0; bits-- {
		p := netip.PrefixFrom(r.Last, bits).Masked()
		startsAtFirst := p.Addr() == r.First || p.Addr().Next() == r.First
		endsAtLast := !p.Contains(r.Last.Next())
		if startsAtFirst && endsAtLast {
			return p, nil
		}
	}
	return netip.Prefix{}, overlay.Errorf(overlay.Invalid,
		"invalid --ip-range %s-%s: not a subnet; use CIDR notation, such as 10.20.1.0/24", r.First, r.Last)
}

// create finds or creates the heddle network, and returns the definition for Podman to store.
func create(ctx context.Context, p plugin.Process) (any, error) {
	var n network
	var reply map[string]any // the whole request, including the fields that n lacks
	if err := decodeRequest(p, &n, &reply); err != nil {
		return nil, err
	}
	spec, err := n.spec()
	if err != nil {
		return nil, err
	}

	row, err := findOrCreate(ctx, p.Node(n.Options[optionSocket]), spec)
	if err != nil {
		return nil, err
	}
	if flag := n.difference(spec, row); flag != "" {
		return nil, overlay.Errorf(overlay.Exists,
			"heddle network %s already exists without %s; omit that flag to use the existing network, or choose another name",
			row.Name, flag)
	}

	var subnets []subnet
	for _, s := range row.IPAM.Config {
		subnets = append(subnets, subnet{Subnet: s.Subnet, Gateway: s.Gateway})
	}
	maps.Copy(reply, map[string]any{
		"subnets":      subnets,
		"ipv6_enabled": row.EnableIPv6,
		"internal":     row.Internal,
		// Disable Podman's own IPAM and DNS.
		"ipam_options": map[string]string{"driver": "none"},
		"dns_enabled":  false,
	})
	return reply, nil
}

func findOrCreate(
	ctx context.Context, node plugin.Node, spec overlay.NetworkSpec,
) (overlay.NetworkRow, error) {
	row, err := node.Network(ctx, spec.Name)
	// Compare the name, because one such as "db" can also match a prefix of another network's ID.
	if err == nil && row.Name == spec.Name {
		return row, nil
	}

	row, err = node.CreateNetwork(ctx, spec)
	if overlay.KindOf(err) == overlay.Exists { // another host may have just created it
		if existing, err := node.Network(ctx, spec.Name); err == nil && existing.Name == spec.Name {
			return existing, nil
		}
	}
	return row, err
}

// spec converts the Podman network to a heddle network specification.
func (n network) spec() (spec overlay.NetworkSpec, err error) {
	hasIPAMDriver := n.IPAM.Driver != "" && n.IPAM.Driver != "none"
	if hasIPAMDriver || len(n.Routes) > 0 || len(n.Nameservers) > 0 {
		return spec, overlay.Errorf(overlay.Unsupported,
			"--ipam-driver, --route and --dns are not supported: heddle configures the addresses, routes and DNS of containers; omit these flags")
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
	for _, key := range []string{"driver", "encrypted", optionSocket} {
		delete(spec.Options, key)
	}

	for _, s := range n.Subnets {
		ipRange, err := s.Range.prefix()
		if err != nil {
			return spec, err
		}
		spec.IPv6 = spec.IPv6 || s.Subnet.Addr().Is6()
		spec.Subnets = append(spec.Subnets, overlay.Subnet{Prefix: s.Subnet, Gateway: s.Gateway, Range: ipRange})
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
			cmp.Or(s.Range, c.IPRange) == c.IPRange
	})
}
