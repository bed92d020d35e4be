package ipam

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Complete returns the validated spec with missing subnets and gateways filled in. An IPv6 subnet
// enables IPv6. next allocates a subnet of one family that does not overlap avoid; its error is
// returned unchanged.
func Complete(
	spec overlay.NetworkSpec, next func(v4 bool, avoid []netip.Prefix) (netip.Prefix, error),
) (overlay.NetworkSpec, error) {
	spec.Subnets = slices.Clone(spec.Subnets)
	var specified []netip.Prefix
	var has4, has6 bool
	for _, s := range spec.Subnets {
		specified = append(specified, s.Prefix)
		if s.Prefix.Addr().Is4() {
			has4 = true
		} else {
			has6 = true
		}
	}
	spec.IPv6 = spec.IPv6 || has6
	if err := spec.Validate(); err != nil {
		return spec, err
	}

	families := []struct{ v4, missing bool }{
		{v4: true, missing: spec.IPv4 && !has4},
		{v4: false, missing: spec.IPv6 && !has6},
	}
	for _, family := range families {
		if !family.missing {
			continue
		}
		p, err := next(family.v4, specified)
		if err != nil {
			return spec, err
		}
		spec.Subnets = append(spec.Subnets, overlay.Subnet{Prefix: p})
	}

	for i := range spec.Subnets {
		s := &spec.Subnets[i]
		if !s.Gateway.IsValid() {
			s.Gateway = Gateway(*s)
		}
		if !s.Gateway.IsValid() {
			return spec, overlay.Errorf(overlay.Invalid,
				"subnet %s has no address left for its gateway; use fewer auxiliary addresses", s.Prefix)
		}
	}

	spec = reserveAllowed(spec)
	if err := spec.Allow.In(spec.Subnets); err != nil {
		return spec, err
	}
	return spec, spec.Validate()
}

// reserveAllowed adds the spec's allowed addresses to its auxiliary addresses, so that they are
// never leased.
func reserveAllowed(spec overlay.NetworkSpec) overlay.NetworkSpec {
	spec.Subnets = slices.Clone(spec.Subnets)
	for i := range spec.Subnets {
		s := &spec.Subnets[i]
		aux := maps.Clone(s.Aux)
		for _, a := range spec.Allow.Addresses {
			if s.Prefix.Contains(a) && !Reserved(*s).Has(a) {
				if aux == nil {
					aux = map[string]netip.Addr{}
				}
				aux["allowed-"+a.String()] = a
			}
		}
		s.Aux = aux
	}
	return spec
}
