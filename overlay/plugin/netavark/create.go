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

// optionSocket is the option of a network that names the daemon's socket.
const optionSocket = "socket"

// network is one of Podman's. It stands for heddle's of the same name.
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

// prefix is what was typed as --ip-range. Podman leaves its first address out.
func (r leaseRange) prefix() (netip.Prefix, error) {
	if r == (leaseRange{}) {
		return netip.Prefix{}, nil
	}
	for bits := r.Last.BitLen(); bits > 0; bits-- {
		p := netip.PrefixFrom(r.Last, bits).Masked()
		if (p.Addr() == r.First || p.Addr().Next() == r.First) && !p.Contains(r.Last.Next()) {
			return p, nil
		}
	}
	return netip.Prefix{}, overlay.Errorf(overlay.Invalid,
		"--ip-range %s-%s is no subnet; write it as 10.20.1.0/24", r.First, r.Last)
}

// create finds or makes heddle's network, and answers with what Podman is to keep of it.
func create(ctx context.Context, p plugin.Process) (any, error) {
	var n network
	var reply map[string]any
	if err := read(p, &n, &reply); err != nil {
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
	if what := n.difference(spec, row); what != "" {
		return nil, overlay.Errorf(overlay.Exists, "heddle has a network %s already, without %s; leave that out to use it as it is, or choose another name", row.Name, what)
	}
	var subnets []subnet
	for _, s := range row.IPAM.Config {
		subnets = append(subnets, subnet{Subnet: s.Subnet, Gateway: s.Gateway})
	}
	maps.Copy(reply, map[string]any{
		"subnets": subnets, "ipv6_enabled": row.EnableIPv6, "internal": row.Internal,
		// Podman is to give neither addresses nor names
		"ipam_options": map[string]string{"driver": "none"}, "dns_enabled": false,
	})
	return reply, nil
}

func findOrCreate(
	ctx context.Context, node plugin.Node, spec overlay.NetworkSpec,
) (overlay.NetworkRow, error) {
	row, err := node.Network(ctx, spec.Name)
	// A name as "db" may also be the beginning of another network's ID.
	if err == nil && row.Name == spec.Name {
		return row, nil
	}
	row, err = node.CreateNetwork(ctx, spec)
	if overlay.KindOf(err) == overlay.Exists { // another host may have been faster
		if theirs, err := node.Network(ctx, spec.Name); err == nil && theirs.Name == spec.Name {
			return theirs, nil
		}
	}
	return row, err
}

// spec is the network that a user has asked Podman for.
func (n network) spec() (s overlay.NetworkSpec, err error) {
	if len(n.Routes)+len(n.Nameservers) > 0 || n.IPAM.Driver != "" && n.IPAM.Driver != "none" {
		return s, overlay.Errorf(overlay.Unsupported, "heddle gives containers their addresses, routes and resolver; leave out --ipam-driver, --route and --dns")
	}
	encrypted, said := n.Options["encrypted"]
	s = overlay.NetworkSpec{
		Name: n.Name, Driver: cmp.Or(n.Options["driver"], overlay.DriverOverlay),
		IPv4: true, IPv6: n.IPv6, Internal: n.Internal, Labels: n.Labels,
		Encrypted: said && encrypted != "false",
	}
	s.Options = overlay.Plain(s.Driver, n.Options)
	for _, own := range []string{"driver", "encrypted", optionSocket} {
		delete(s.Options, own)
	}
	for _, sub := range n.Subnets {
		part, err := sub.Range.prefix()
		if err != nil {
			return s, err
		}
		s.IPv6 = s.IPv6 || sub.Subnet.Addr().Is6()
		s.Subnets = append(s.Subnets,
			overlay.Subnet{Prefix: sub.Subnet, Gateway: sub.Gateway, Range: part})
	}
	return s, overlay.ValidateName("network", s.Name)
}

// difference is a flag that was typed and that heddle's network does not match, or "".
func (n network) difference(asked overlay.NetworkSpec, is overlay.NetworkRow) string {
	switch {
	case n.Options["driver"] != "" && asked.Driver != is.Driver:
		return "-o driver=" + asked.Driver
	case asked.Encrypted && !is.Encrypted:
		return "-o encrypted"
	case asked.Internal && !is.Internal:
		return "--internal"
	case asked.IPv6 && !is.EnableIPv6:
		return "--ipv6"
	}
	for _, k := range slices.Sorted(maps.Keys(asked.Options)) {
		if asked.Options[k] != is.Options[k] {
			return "-o " + k + "=" + asked.Options[k]
		}
	}
	for _, s := range asked.Subnets {
		if !slices.ContainsFunc(is.IPAM.Config, func(c overlay.IPAMConfigRow) bool {
			return c.Subnet == s.Prefix && cmp.Or(s.Gateway, c.Gateway) == c.Gateway &&
				cmp.Or(s.Range, c.IPRange) == c.IPRange
		}) {
			return "--subnet " + s.Prefix.String() + " as it is asked for"
		}
	}
	return ""
}
