package stack

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
	"github.com/heddle-net/heddle/rollout/compose"
)

// Network is a network of the file that becomes a heddle network.
type Network struct {
	overlay.NetworkSpec
	SetsEncryption bool     // otherwise it is encrypted by default
	Ignored        []string // the driver_opts that have no effect
}

// newSpec returns the network to create. By default, it frees the connections of a dead host, such as those that
// hold a database's locks. Later rollouts leave that value to the file or to the operator.
func (n Network) newSpec() overlay.NetworkSpec {
	spec := n.NetworkSpec
	spec.Labels = map[string]string{overlay.LabelCloseAfter: "30s"}
	maps.Copy(spec.Labels, n.Labels)
	return spec
}

// IsDerived leaves out the networks of other projects, and those that the file ties to one host's segment.
func IsDerived(n compose.Network) bool {
	isOverlay := n.Driver == "heddle" && cmp.Or(n.DriverOpts["driver"], overlay.DriverOverlay) == overlay.DriverOverlay
	return !n.External && (isOverlay || slices.Contains([]string{"", "default", "bridge", "overlay"}, n.Driver))
}

func deriveNetwork(project, key string, n compose.Network) (derived Network, err error) {
	derived.NetworkSpec = overlay.NetworkSpec{
		Name: n.Name, Driver: overlay.DriverOverlay, Internal: n.Internal, Encrypted: true,
		IPv4:   n.IPv4 == nil || *n.IPv4,
		IPv6:   n.IPv6 || n.DriverOpts["com.docker.network.enable_ipv6"] == "true",
		Labels: map[string]string{composelabel.Project: project, composelabel.Network: key},
	}
	maps.Copy(derived.Labels, n.Labels)
	if !slices.Contains([]string{"", "default", "heddle"}, n.IPAM.Driver) {
		return derived, fmt.Errorf("cannot use the IPAM driver %.60q across hosts; remove it, or make the network external", n.IPAM.Driver)
	}

	options := maps.Clone(n.DriverOpts)
	if n.Driver == "heddle" {
		delete(options, "driver")
	}
	derived.SetsEncryption = hasKey(options, "encrypted")
	if derived.Ignored, err = docker.ApplyOptions(&derived.NetworkSpec, options); err != nil {
		return derived, fmt.Errorf("%w (other drivers need `driver: heddle`)", err)
	}

	for _, pool := range n.IPAM.Config {
		subnet, err := subnetOf(pool)
		if err != nil {
			return derived, err
		}
		if subnet.Prefix.Addr().Is4() && derived.IPv4 || subnet.Prefix.Addr().Is6() && derived.IPv6 {
			derived.Subnets = append(derived.Subnets, subnet)
		} else {
			derived.Ignored = append(derived.Ignored, "the subnet "+pool.Subnet)
		}
	}
	return derived, cmp.Or(derived.ValidateNew(), overlay.ValidateCloseAfter(derived.Labels))
}

func subnetOf(pool compose.Pool) (s overlay.Subnet, err error) {
	if s.Prefix, err = overlay.ParsePrefix("subnet", pool.Subnet); err != nil {
		return s, err
	}
	if pool.Gateway != "" {
		if s.Gateway, err = overlay.ParseAddr("gateway", pool.Gateway); err != nil {
			return s, err
		}
	}
	if pool.Range != "" {
		if s.Range, err = overlay.ParsePrefix("ip_range", pool.Range); err != nil {
			return s, err
		}
	}

	for name, text := range pool.Aux {
		if s.Aux == nil {
			s.Aux = map[string]netip.Addr{}
		}
		if s.Aux[name], err = overlay.ParseAddr("aux_addresses", text); err != nil {
			return s, err
		}
	}
	s.Range = s.Range.Masked()
	return s, nil
}

func replaceNetwork(key string, settings map[string]any) compose.Fix {
	return compose.Fix{Path: []string{"networks", key}, Value: compose.Replace{Value: settings}}
}

// Simulated returns the edits with which Compose's dry run accepts that a host still lacks some of the networks.
func (s *Stack) Simulated(existing map[string]Existing) (edits []compose.Fix) {
	for _, key := range slices.Sorted(maps.Keys(s.Networks)) {
		if name := s.Networks[key].Name; !hasKey(existing, name) {
			edits = append(edits, replaceNetwork(key, map[string]any{"name": compose.Literal(name)}))
		}
	}
	return edits
}

// Mismatch returns a setting of the file that an existing network lacks, and cannot get in place, or "".
func (n Network) Mismatch(actual overlay.NetworkSpec) string {
	switch {
	case actual.Driver != overlay.DriverOverlay:
		return "driver"
	case n.SetsEncryption && n.Encrypted != actual.Encrypted:
		return "encryption"
	case n.Internal != actual.Internal:
		return "internal"
	case n.IPv4 != actual.IPv4:
		return "enable_ipv4"
	case n.IPv6 && !actual.IPv6:
		return "enable_ipv6"
	}

	for _, want := range n.Subnets {
		matches := func(have overlay.Subnet) bool {
			hasAux := !slices.ContainsFunc(slices.Collect(maps.Keys(want.Aux)), func(name string) bool { return have.Aux[name] != want.Aux[name] })
			return have.Prefix == want.Prefix && hasAux &&
				have.Gateway == cmp.Or(want.Gateway, have.Gateway) && have.Range == cmp.Or(want.Range, have.Range)
		}
		if !slices.ContainsFunc(actual.Subnets, matches) {
			return "ipam"
		}
	}
	for key, value := range n.Options {
		if actual.Options[key] != value {
			return "driver_opts"
		}
	}
	return ""
}
